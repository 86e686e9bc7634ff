package l7

import (
	"errors"

	"github.com/cirque-lb/lb/l7/internal/loop"
)

// transport is the byte stream below a codec: a *loop.Conn, or TLS over one. It belongs to
// one loop and passes its input to a loop.User. Each side may call the other from within a
// call.
//
// After a TLS handshake and after Resume, records may be buffered for which epoll reports
// no event. The transport delivers them by loop.Later, never from within Resume. A FIN
// without close_notify is reported as errTruncated.
type transport interface {
	// SetUser sets the receiver of all later calls.
	SetUser(u loop.User)
	// Write buffers p, and sends it at the end of the turn, or earlier.
	Write(p []byte)
	// Buffered returns how many written bytes the kernel has not accepted yet.
	Buffered() int
	// Blocked reports that the kernel accepts no more bytes for now. Writable follows.
	Blocked() bool
	// Unacked returns how many written bytes the peer's kernel has not acknowledged.
	Unacked() int
	// HasInput reports whether the kernel holds bytes or a FIN that were not read yet.
	HasInput() bool
	// Room returns how many more bytes the kernel is sure to accept.
	Room() int
	// SetReadSize limits the next read from the socket to n bytes, or to 16 KiB if n is less.
	SetReadSize(n int)
	// Pause stops calls of Received until Resume. Ended may still be called for a dead connection.
	Pause()
	Resume()
	// Probe enables TCP keep-alive, so that Ended is called when a silent peer is gone.
	Probe()
	// CloseWrite sends FIN after all output; over TLS, close_notify and FIN.
	CloseWrite()
	// Finish closes the connection after all output is written, or makes no progress. The
	// user is not called again.
	Finish()
	// ResetOnClose makes Close send RST instead of FIN.
	ResetOnClose()
	// Close closes the connection now and drops unsent output. The user is not called again.
	Close()
	// Closed reports whether the connection was closed.
	Closed() bool
}

var _ transport = (*loop.Conn)(nil)

// security describes the TLS session of a connection.
type security struct {
	ALPN       string
	ServerName string
	Version    uint16
	Subject    string // of the verified client certificate; "": none
	CommonName string // of the same certificate

	HasCertificate bool // the client has presented one
}

// errTruncated reports that a TLS stream ended without close_notify, so data may be
// missing.
var errTruncated = errors.New("connection closed without close_notify")
