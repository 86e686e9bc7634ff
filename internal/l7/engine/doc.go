// Package engine does the work that is the same for every request, whichever version of HTTP carries it: find the
// route, run the filters, select a backend, retry, pass the response on, and write the log line. It also manages the
// pools and the backend connections. A server uses it like this:
//
//	x := thread.NewExchange(downstream) // the response arrives at the methods of downstream
//	x.Begin(request, false)
//	x.RequestBody(piece, true)
//
// An Engine has a fixed number of threads. Each thread runs one event loop that reads, parses, routes and writes, and
// never blocks. Begin at exchange.go. The first word of a file name is its subject.
//
// The engine imports none of the feature packages built on it. Those packages call the engine directly. The engine
// calls back only through the interfaces Downstream (implemented by package server), Stage and Responder (stage.go),
// and InternalClient (exchange_internal.go).
package engine
