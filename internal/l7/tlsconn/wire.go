package tlsconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
)

// Wire is the net.Conn below a tls.Conn. It works on buffers in memory. During the handshake, Read suspends the
// coroutine until there is input. After the handshake, it returns errWouldBlock if there is no input. Write
// always accepts all bytes, because crypto/tls cannot recover from a write error.
type Wire struct {
	conn     *Conn
	isServer bool
	Value    any                // the value passed to Accept
	Owner    fairshare.Client   // zero for a backend
	cancel   context.CancelFunc // ends the context of a server's callbacks; nil after the handshake

	scheduler *Scheduler
	handshake *handshake // nil unless a handshake is in progress
	// rejected is the error with which the scheduler ended the handshake. It is saved here because crypto/tls keeps only the
	// text of an error from a signer. NoteCause sets it too.
	rejected error

	capture  *tlsrecord.Capture // nil after the handshake, and if the record layer is off
	config   *tls.Config        // the real configuration, as passed to Accept; crypto/tls gets a copy
	fallback tlsrecord.Fallback
	// muted is set once the record layer has taken over. Writes by crypto/tls are then dropped, because they would
	// reuse a nonce of the record layer.
	muted bool

	lastRead   [alertLength]byte     // the last bytes that the handshake read; see trueCause
	serverName string                // see NoteServerName
	chains     [][]*x509.Certificate // see NoteChains

	gather   bool   // writes are collected until flush
	Input    []byte // received bytes in memory that the Wire owns
	borrowed []byte // received bytes that are valid during the current call only
	output   []byte // written bytes that wait for flush
	ticket   []byte // a record to send before the next write; see withholdTicket
	readErr  error  // what reads return once all input is consumed

	renegotiated bool // the backend has finished its part of a renegotiation, so reads do not wait
}

// errWouldBlock means that no input is available. It is a temporary net.Error, so crypto/tls does not mark the
// connection as failed.
var errWouldBlock error = wouldBlock{}

type wouldBlock struct{}

func (wouldBlock) Error() string   { return "not yet" }
func (wouldBlock) Timeout() bool   { return false }
func (wouldBlock) Temporary() bool { return true }

// Read implements net.Conn.
func (w *Wire) Read(p []byte) (int, error) {
	if w.handshake != nil {
		return w.readHandshake(p)
	}
	if len(w.Input) > 0 {
		n := copy(p, w.Input)
		w.Input = w.Input[n:]
		if len(w.Input) == 0 {
			w.Input = nil
		}
		return n, nil
	}
	if len(w.borrowed) > 0 {
		n := copy(p, w.borrowed)
		w.borrowed = w.borrowed[n:]
		return n, nil
	}
	if w.readErr != nil {
		return 0, w.readErr
	}
	return 0, errWouldBlock
}

// readHandshake waits until there is input.
func (w *Wire) readHandshake(p []byte) (int, error) {
	h := w.handshake
	for len(w.Input) == 0 && w.readErr == nil && !w.renegotiated {
		h.suspend(h.awaitInput)
	}
	if len(w.Input) == 0 {
		if w.readErr == nil {
			return 0, errWouldBlock
		}
		return 0, w.readErr
	}
	n := copy(p, w.Input)
	if w.capture != nil {
		n = w.capture.Received(p[:n])
	}
	w.noteRead(p[:n])
	w.Input = w.Input[n:]
	if len(w.Input) == 0 {
		w.Input = nil
	}
	return n, nil
}

// flush sends the output that was gathered after the handshake.
func (w *Wire) flush() {
	if w.output != nil {
		w.conn.raw.Write(w.output)
		w.conn.loop.Recycle(w.output[:0])
		w.output = nil
	}
}

// Write implements net.Conn.
func (w *Wire) Write(p []byte) (int, error) {
	if w.muted {
		return len(p), nil
	}
	if w.capture != nil {
		w.capture.Sent(p)
	}
	if w.ticket != nil {
		w.write(w.ticket)
		w.ticket = nil
	}
	if w.handshake != nil && w.isServer {
		w.write(w.withholdTicket(p))
	} else {
		w.write(p)
	}
	return len(p), nil
}

func (w *Wire) write(p []byte) {
	switch {
	case w.handshake != nil:
		w.output = append(w.output, p...)
	case w.gather:
		w.output = w.conn.loop.Append(w.output, p)
	default:
		w.conn.raw.Write(p)
	}
}

// borrow lets Read use p without a copy, until copyBorrowed is called.
func (w *Wire) borrow(p []byte) { w.borrowed = p }

// copyBorrowed copies the part of the borrowed bytes that was not read.
func (w *Wire) copyBorrowed() {
	if len(w.borrowed) > 0 {
		w.Input = append(w.Input, w.borrowed...)
	}
	w.borrowed = nil
}

// Close implements net.Conn, as do the methods below. They have no effect: the loop closes
// the socket and enforces timeouts.
func (w *Wire) Close() error                     { return nil }
func (w *Wire) LocalAddr() net.Addr              { return memoryAddr{} }
func (w *Wire) RemoteAddr() net.Addr             { return net.TCPAddrFromAddrPort(w.Owner.Connection) }
func (w *Wire) SetDeadline(time.Time) error      { return nil }
func (w *Wire) SetReadDeadline(time.Time) error  { return nil }
func (w *Wire) SetWriteDeadline(time.Time) error { return nil }

type memoryAddr struct{}

func (memoryAddr) Network() string { return "memory" }
func (memoryAddr) String() string  { return "memory" }

// crypto/tls sends the TLS 1.3 session ticket with the handshake. A client that only writes, such as a log shipper,
// never reads the ticket. When that client closes, its kernel sees unread input, sends an RST, and discards the
// client's unsent data. So Wire withholds the ticket until the server's next write.

const (
	encryptedRecord = 23 // the type of every encrypted record in TLS 1.3
	recordPrefix    = 5  // the length of a record's header
	// Lengths of an encrypted Finished message with SHA-256 and SHA-384. Tickets are longer.
	shortFinished, longFinished = 53, 69
)

// withholdTicket removes the session ticket from a server's handshake records, stores the ticket, and returns the other
// records. The ticket is the last record, and either follows Finished or is written on its own.
func (w *Wire) withholdTicket(p []byte) []byte {
	for at, mayFollow := 0, true; at+recordPrefix <= len(p); {
		encrypted, length := p[at] == encryptedRecord, int(p[at+3])<<8|int(p[at+4])
		end := at + recordPrefix + length
		if end == len(p) && encrypted && mayFollow && length > longFinished {
			w.ticket = append(w.ticket, p[at:]...)
			return p[:at]
		}
		at, mayFollow = end, encrypted && (length == shortFinished || length == longFinished)
	}
	return p
}
