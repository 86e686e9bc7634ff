// Package tlsconn runs TLS on an event loop, although crypto/tls needs a connection that blocks. Only the handshake
// gets a goroutine. After that, package tlsrecord takes the connection over if it can (records.go), which also lets the
// connection move to another process (state.go).
//
// Accept and Dial start a handshake on a loop.Conn. The resulting Conn is a loop.Transport, so the code above it is
// the same with and without TLS.
package tlsconn
