// Package server has the client connections of a worker: listeners, admission, HTTP/1, 2 and 3, TCP, drains and the
// handover. Each request becomes an engine.Exchange, of which the connection or stream is the Downstream. Begin at
// listener.go.
package server
