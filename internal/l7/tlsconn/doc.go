// Package tlsconn runs TLS on an event loop, although crypto/tls needs a connection that blocks. The handshake runs
// as a coroutine (handshake.go), when the loop has time for it (scheduler.go).
// After the handshake, package tlsrecord takes the connection over if possible (records.go). A connection that tlsrecord
// has taken over can also move to another process (state.go).
//
// Accept and Dial start a handshake on a loop.Conn. The resulting Conn is a loop.Transport, so the code above it is
// the same with and without TLS.
package tlsconn
