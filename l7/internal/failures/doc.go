// Package failures remembers how the connections and requests to a backend have failed, so that later ones avoid
// that. It also bounds the wasted work of retries and of cancelled requests.
package failures
