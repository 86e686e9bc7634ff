package loop

import "time"

// Transport is the byte stream below a codec: a *Conn, or TLS over one. It belongs to one loop and passes its input to
// a User. Calls are re-entrant: the transport and the user may each call the other from within a call.
//
// After a TLS handshake and after Resume, records may be buffered for which epoll reports
// no event. The transport delivers them by Loop.Later, never from within Resume. A FIN
// without close_notify is reported as tlsconn.ErrTruncated.
type Transport interface {
	// SetUser sets the receiver of all later calls.
	SetUser(u User)
	// Write buffers p, and sends it at the end of the turn, or earlier.
	Write(p []byte)
	// WriteMutable is like Write, but may overwrite p[:cap(p)] during the call. That saves TLS a copy. Use it when p
	// holds all the output for this turn.
	WriteMutable(p []byte)
	// Buffered returns how many written bytes the kernel has not accepted yet.
	Buffered() int
	// Blocked reports that the kernel accepts no more bytes for now. The user will get Writable later.
	Blocked() bool
	// Stalled returns how long the peer has read nothing while output was blocked.
	Stalled() time.Duration
	// Unacked returns how many written bytes the peer's kernel has not acknowledged.
	Unacked() int
	// RTT returns the shortest recent round-trip time, or 0 if it is unknown. It costs a system call.
	RTT() time.Duration
	// LimitUnacked is described at Conn.LimitUnacked.
	LimitUnacked(time.Duration)
	// SinceSent returns how long ago the kernel last sent data to a live peer. With a slow peer, the kernel keeps
	// sending long after the last write.
	SinceSent() time.Duration
	// HasInput reports whether the kernel holds bytes or a FIN that were not read yet.
	HasInput() bool
	// Room returns how many more bytes the kernel is likely to accept.
	Room() int
	// Pace returns how many bytes to write next in order to keep the kernel's send queue short. A short queue helps a
	// user that prioritises its output, because bytes in the kernel can no longer be reordered. If Pace returns 0,
	// User.Writable is called later. Pace is meant for accepted connections.
	Pace() int
	// AwaitWritable asks for a call to User.Writable when the kernel needs more output. That may be as early as the
	// next turn. Until then, Blocked returns true.
	AwaitWritable()
	// SetReadSize limits the next read from the socket to n bytes, or to 16 KiB if n is less.
	SetReadSize(n int)
	// Pause stops calls of Received until Resume. Ended may still be called for a dead connection.
	Pause()
	Resume()
	// Probe enables TCP keep-alive, so that Ended is called when a silent peer is gone.
	Probe()
	// CloseWrite sends FIN after all output; over TLS, close_notify and FIN.
	CloseWrite()
	// Finish closes the connection once all output is written, or has stopped making progress. The user gets no more
	// events.
	Finish()
	// ResetOnClose makes Close send RST instead of FIN.
	ResetOnClose()
	// Close closes the connection now and drops unsent output. The user is not called again.
	Close()
	// Closed reports whether the connection was closed.
	Closed() bool
}

var _ Transport = (*Conn)(nil)

// IdleLeft returns how much longer to wait before treating t as idle. Call it once nothing has been written to t for
// the length of the timeout. The kernel may have kept sending to a slow peer long after the last write, so IdleLeft
// counts from when the kernel last sent data. If t is blocked, IdleLeft returns the full timeout, because the loop
// times a blocked write itself, and reports an error.
func IdleLeft(t Transport, timeout time.Duration) time.Duration {
	if t.Blocked() {
		return timeout
	}
	return max(0, timeout-t.SinceSent())
}
