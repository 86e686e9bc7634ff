// Package server handles client connections: listeners, admission, HTTP/1, 2 and 3, TCP, drains and the handover.
// Clients may be slow, hostile, or still connected when the worker has to stop.
//
// Package proxy creates a Server with New, and passes it the listening sockets. A connection then goes through these
// files:
//
//	listener.go                          accept
//	admission.go                         limits of connections and memory
//	proxy_protocol.go, tls_handshake.go  if the listener has them
//	h1_server.go, h2_server.go           requests; or tcp_server.go
//	drain.go, handover_scan.go           when the worker stops
//
// HTTP/3 begins at h3_listener.go. Each request becomes an engine.Exchange, whose Downstream is the connection or the
// stream.
package server
