// Package nethttp runs code that was written for net/http in the proxy. [Handler] makes an http.Handler the target of a
// route. [Proxy] and [Transport] let that handler reach a pool, so any middleware can stand before one:
//
//	config.Route{Handler: cors.Default().Handler(nethttp.Proxy("app"))}
//
// A real http.Server runs this code on goroutines in a worker process. The code may block, and is confined like any
// filter: see package l7. It costs several times as much as a native l7.Filter, so prefer one of those for a small
// change on a busy route. Panics are logged with slog.Default.
//
// Before 1.0, the changelog lists each incompatible change to this package.
package nethttp
