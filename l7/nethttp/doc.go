// Package nethttp runs code that was written for net/http in the proxy. [Handler] makes an http.Handler the target of a
// route, in place of a pool. [Middleware] turns a func(http.Handler) http.Handler, such as that of rs/cors or otelhttp,
// into a filter before a pool or a Handler:
//
//	[]l7.Filter{
//		nethttp.Middleware(cors.Default().Handler),
//		nethttp.Handler(mux),
//	}
//
// The net/http code runs on goroutines in a worker process. That code may block, and is confined like any filter: see
// package l7. Both adapters cost more than a native l7.Filter, so prefer a native filter for a small change on a busy
// route. Panics and misuse are logged with slog.Default.
//
// This package is stable.
package nethttp
