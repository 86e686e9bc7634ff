// Package proxy is the HTTP and TCP proxy of a worker. It assembles the engine, the server, the cache and the limits,
// and is their only interface to the daemon. Filters do not need it: see package l7.
package proxy
