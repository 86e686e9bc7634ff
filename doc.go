// Package lb has the few types that the public packages share: the reason codes of every drop, rejection, retry and
// fallback, the ID and the health of a backend, and events. Package config has the configuration, and package l7 the
// interface of filters.
//
// It imports no other package of the project, so every package can import it. Values are plain data and never change
// after they are built.
package lb
