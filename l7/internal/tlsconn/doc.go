// Package tlsconn runs TLS on an event loop. crypto/tls performs the handshake, which alone has a goroutine. Then package
// record takes the connection over if it can (records.go), and the connection can move to another process (state.go).
package tlsconn
