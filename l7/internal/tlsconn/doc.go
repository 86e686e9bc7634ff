// Package tlsconn runs crypto/tls on an event loop. Only the handshake has a goroutine.
package tlsconn
