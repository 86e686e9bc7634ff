// Package engine takes one request from its head to its log line, and has the pools and connections to backends.
//
// An Engine has a fixed number of threads. Each thread runs one event loop that reads, parses, routes and writes, and
// never blocks. Begin at exchange.go. The first word of a file name is its subject.
//
// The engine imports no feature. Packages above it call it directly; it calls them only through Downstream (package
// server), Stage and Responder (stage.go), and InternalClient (exchange_internal.go).
package engine
