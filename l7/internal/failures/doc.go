// Package failures remembers how the connections and requests to a backend have failed, so that later ones avoid
// that.
package failures
