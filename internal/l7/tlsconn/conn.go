package tlsconn

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
)

// Conn is a transport that runs TLS on top of a loop.Conn.
//
// crypto/tls performs the handshake in a coroutine. It does not use the socket, but reads and writes in-memory
// buffers (see Wire). After the handshake, everything runs on the loop. Output is collected, and is encrypted at the
// end of each loop iteration.
//
// Package tlsrecord, the "record layer", may take over encryption and decryption after the handshake. If it does not,
// the loop keeps feeding the socket's input to crypto/tls through the Wire.
type Conn struct {
	raw      *loop.Conn
	loop     *loop.Loop
	user     loop.User
	idleUser idleUser // the same as Conn.user if that implements idleUser, else nil
	// conn and Wire are set to nil once the record layer has taken over and no longer needs them.
	conn        *tls.Conn
	Wire        *Wire
	onHandshake func(err error) // called on the loop after the handshake

	plaintext []byte // output that is not encrypted yet, in a buffer from the loop's pool
	state     tlsState

	// These fields are used by the record layer.
	layer   *tlsrecord.Layer // nil while crypto/tls handles the connection
	session session
	// input buffers ciphertext, in memory from the loop's pool. It may be nil. The bytes before inputAt have already
	// been delivered.
	input         []byte
	ticket        []byte     // session ticket to send before the next output; see withholdTicket
	readErr       error      // reported to the user after the buffered records have been delivered
	shrinker      loop.Timer // frees the cipher's key schedules when idle; see useKeys
	inputAt       uint32
	keysUsed      bool // a record was encrypted or decrypted since that timer was set
	keysRebuilt   bool // the key schedules were dropped once and rebuilt; see firstShrink
	closeReceived bool // close_notify was received
	closeSent     bool
	failed        bool // a fatal alert was sent or received

	records       *recordScanner // nil unless the backend may renegotiate
	renegotiation []byte         // buffered input, starting at the first record of a renegotiation
	readAhead     []byte         // application data read during a renegotiation and not yet delivered

	paused       bool
	inputPending bool // there may be buffered input, which epoll will not report
	runScheduled bool // a call to RunLater is already scheduled
	reading      bool
}

type tlsState uint8

const (
	tlsHandshaking tlsState = iota
	tlsOpen
	tlsRenegotiating // see renegotiate
	tlsEnded         // no more input
	tlsClosed        // the user gets no more calls
)

// recordSize is the maximum plaintext of a TLS record. Smaller writes are collected.
const recordSize = tlsrecord.MaxPlaintext

var _ loop.Transport = (*Conn)(nil)

// Accept starts the server side of a handshake on the connected socket raw. The caller must call SetUser on the result.
//
// When the handshake ends, the done callback runs on the loop, always after Accept has returned. Closing the connection
// first cancels the callback.
//
// The callbacks in config get the connection's *Wire as ClientHelloInfo.Conn. They run on the loop, so they
// must use Wire.Admit, Wire.LimitSignature, Wire.ComputeAside and Wire.Await.
// The value argument is passed to them in Wire.Value.
//
// If takeOver is set, package tlsrecord may replace crypto/tls after the handshake. Session tickets then use the keys
// in config, even if config.GetConfigForClient returns other keys.
func Accept(s *Scheduler, raw *loop.Conn, config *tls.Config, takeOver bool, owner fairshare.Client, value any, done func(error)) *Conn {
	c := newConn(s, raw, done)
	c.Wire.Owner, c.Wire.Value, c.Wire.isServer = owner, value, true
	if takeOver {
		c.Wire.capture, c.Wire.config, config = new(tlsrecord.Capture), config, capturing
	}
	c.conn = tls.Server(c.Wire, config)
	ctx, cancel := context.WithCancel(context.Background())
	c.Wire.cancel = cancel
	c.newHandshake(ctx).awaitInput()
	return c
}

// capturing is the tls.Config that Accept uses if the record layer may take over. That layer needs the session keys. So
// each client gets a copy of the real configuration, set up to record the keys in Wire.capture.
var capturing = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	w := hello.Conn.(*Wire)
	if w.config.GetConfigForClient == nil {
		return w.capture.Server(w.config, w.config), nil
	}
	config, err := w.config.GetConfigForClient(hello)
	if err != nil {
		return nil, err
	}
	return w.capture.Server(cmp.Or(config, w.config), w.config), nil
}}

// Dial is like Accept, for the client side of a handshake.
func Dial(s *Scheduler, raw *loop.Conn, config *tls.Config, takeOver bool, done func(error)) *Conn {
	c := newConn(s, raw, done)
	if takeOver {
		c.Wire.capture = new(tlsrecord.Capture)
		config = c.Wire.capture.Client(config)
	}
	c.conn = tls.Client(c.Wire, config)
	if config.Renegotiation != tls.RenegotiateNever {
		c.records = new(recordScanner)
	}
	h := c.newHandshake(context.Background())
	h.isCostly = len(config.Certificates) > 0 && !isQuick(config.Certificates[0].PrivateKey)
	if !config.InsecureSkipVerify || config.VerifyConnection != nil {
		h.costlyAfter = shortFlight
	}
	h.queue(&s.begun)
	return c
}

// shortFlight is enough bytes for a backend to resume a session with X25519MLKEM768, or to send one small certificate.
// A longer answer may hold a chain that takes milliseconds to verify.
const shortFlight = 1500

func newConn(s *Scheduler, raw *loop.Conn, done func(error)) *Conn {
	c := &Conn{raw: raw, loop: s.loop, onHandshake: done}
	c.Wire = &Wire{conn: c, scheduler: s}
	raw.SetUser(c)
	return c
}

// Protocol returns the application protocol (ALPN) after the handshake, or "".
func (c *Conn) Protocol() string { return c.State().NegotiatedProtocol }

// newHandshake prepares the first handshake of the connection.
func (c *Conn) newHandshake(ctx context.Context) *handshake {
	var err error
	return c.Wire.newHandshake(func() {
		err = c.conn.HandshakeContext(ctx)
		if errors.Is(err, ErrTooManyHandshakes) {
			c.Wire.rejected = ErrTooManyHandshakes
		}
	}, func() { c.handshakeDone(err) })
}

// handshakeDone handles the end of the handshake.
func (c *Conn) handshakeDone(err error) {
	c.Wire.cancel = nil
	done := c.onHandshake
	c.onHandshake = nil
	if err != nil {
		c.state = tlsEnded
		c.raw.Push() // send the alert
		done(cmp.Or(c.Wire.rejected, c.Wire.trueCause(err)))
		return
	}
	c.state = tlsOpen
	s := c.State()
	if s.Version != tls.VersionTLS12 {
		c.records = nil
	}
	c.takeOver(s)
	c.resumeRaw()
	done(nil)
	c.readLater() // the first records may already be buffered
}

// readLater calls readAvailable later in this loop iteration.
func (c *Conn) readLater() {
	c.inputPending = true
	c.schedule()
}

func (c *Conn) schedule() {
	if !c.runScheduled && c.state != tlsClosed {
		c.runScheduled = true
		c.loop.Later(c)
	}
}

// RunLater implements loop.Runner: it encrypts the collected output and reads buffered
// input.
func (c *Conn) RunLater() {
	c.runScheduled = false
	if c.state == tlsClosed || c.state == tlsRenegotiating {
		return
	}
	c.flushPlaintext()
	if c.inputPending && !c.paused && c.state == tlsOpen {
		c.readAvailable()
		return
	}
	c.notifyIdle()
}

// idleUser is a loop.User whose connection may move to another thread while it is idle. The Conn calls TransportIdle
// when it has no work left on this thread. After that, it does not call the user again in the same loop iteration.
type idleUser interface{ TransportIdle() }

func (c *Conn) notifyIdle() {
	if c.idleUser != nil && c.state == tlsOpen && !c.runScheduled && !c.inputPending {
		c.idleUser.TransportIdle()
	}
}

// Received implements loop.User. p is ciphertext.
func (c *Conn) Received(p []byte) {
	switch c.state {
	case tlsHandshaking, tlsRenegotiating:
		c.feedHandshake(p)
	case tlsOpen:
		if c.layer != nil {
			c.openRecords(p)
			return
		}
		c.receive(p)
	}
}

// readAvailable decrypts and delivers input until none is left or the user pauses.
func (c *Conn) readAvailable() {
	if c.layer != nil {
		c.openRecords(nil)
		return
	}
	if c.reading {
		return
	}
	c.reading, c.inputPending = true, false
	if early := c.readAhead; len(early) > 0 && !c.paused {
		c.readAhead = nil
		c.user.Received(early)
	}
	buffer := c.loop.Buffer(recordSize)
	for !c.paused && c.state == tlsOpen {
		n, err := c.conn.Read(buffer[:recordSize])
		if n > 0 {
			c.user.Received(buffer[:n])
		}
		if err == errWouldBlock {
			break
		}
		if err != nil && c.state == tlsOpen {
			c.endInput(err)
		}
	}
	c.inputPending = c.state == tlsOpen && c.paused // there may be more input
	c.loop.Recycle(buffer)
	c.Wire.copyBorrowed()
	c.reading = false
	if c.renegotiation != nil && c.state == tlsOpen && !c.paused {
		c.renegotiate()
		return
	}
	c.notifyIdle()
}

// endInput tells the user that the input has ended. err is io.EOF if the peer sent close_notify, and ErrTruncated if
// the peer sent a FIN without close_notify. Any other error means that the connection has failed.
func (c *Conn) endInput(err error) {
	c.state = tlsEnded
	if err != io.EOF {
		c.raw.Push() // send any fatal alert now, because the user will close the connection
	}
	c.user.Ended(err)
}

// Ended implements loop.User. Input before a FIN is still delivered.
func (c *Conn) Ended(err error) {
	switch {
	case c.state == tlsHandshaking, c.state == tlsRenegotiating:
		c.Wire.handshake.endInput(truncated(err))
	case c.state == tlsClosed:
	case err != io.EOF:
		c.endInput(err) // neither direction works any more
	case c.state == tlsOpen:
		if c.layer == nil {
			c.Wire.readErr = ErrTruncated
		} else if c.readErr == nil {
			c.readErr = ErrTruncated
		}
		if c.paused {
			c.inputPending = true
			return
		}
		c.readAvailable()
	}
}

func truncated(err error) error {
	if err == io.EOF {
		return ErrTruncated
	}
	return err
}

// Writable implements loop.User.
func (c *Conn) Writable() {
	if c.state == tlsOpen || c.state == tlsEnded {
		c.user.Writable()
	}
}

// WriteTimeout and Shortage implement loop.WriteLimits.
func (c *Conn) WriteTimeout() loop.Timeout { return loop.LimitsOf(c.user).WriteTimeout() }

func (c *Conn) Shortage() *loop.Shortage { return loop.LimitsOf(c.user).Shortage() }

// SetUser implements loop.Transport, as do the exported methods below.
func (c *Conn) SetUser(u loop.User) {
	c.user = u
	c.idleUser, _ = u.(idleUser)
	if c.idleUser != nil {
		c.loop.Stop(&c.shrinker)
	}
}

// Write collects small pieces, which are encrypted as one record at the end of the loop iteration. Once the collected
// output reaches the size of a record, Write encrypts it at once and hands it to the socket.
//
// Keeping large output in the Conn could stall the caller. When Buffered returns a large number, the caller stops
// writing and waits for a call of Writable. But the socket makes that call only if the output was in the socket's own
// buffer.
func (c *Conn) Write(p []byte) {
	switch {
	case c.state == tlsRenegotiating:
		c.plaintext = c.loop.Append(c.plaintext, p)
		return
	case c.state != tlsOpen && c.state != tlsEnded:
		return
	}
	if c.Buffered()+len(p) >= recordSize {
		c.flushWith(p, c.loop.IsInput(p))
		return
	}
	c.plaintext = c.loop.Append(c.plaintext, p)
	c.schedule()
}

func (c *Conn) WriteMutable(p []byte) {
	if c.layer == nil || c.state != tlsOpen {
		c.Write(p)
		return
	}
	c.flushWith(p, true)
}

// flushPlaintext encrypts and writes the collected output.
func (c *Conn) flushPlaintext() { c.flushWith(nil, false) }

// flushWith is like flushPlaintext, but writes p after the collected output. If mutable is set, p may be modified, as
// in WriteMutable.
func (c *Conn) flushWith(p []byte, mutable bool) {
	if len(c.plaintext) > 0 {
		plain := c.plaintext
		c.plaintext = nil
		if len(plain)+len(p) <= recordSize {
			plain, p = c.loop.Append(plain, p), nil
		}
		c.writeRecords(plain, true)
		c.loop.Recycle(plain)
	}
	if len(p) > 0 {
		c.writeRecords(p, mutable)
	}
}

// recordOverhead is an upper bound on the bytes that a record adds to its plaintext. A TLS 1.3 record adds 22 bytes, or
// 49 together with a KeyUpdate. A TLS 1.2 record adds 29 bytes with GCM, and 69 with CBC.
const recordOverhead = 80

// maxSealed is how much plaintext is encrypted into one buffer. The size is enough for the largest read plus its
// framing.
const maxSealed = loop.MaxIO + 4<<10

// writeRecords encrypts p, and writes several records with one system call. Errors are ignored, because Wire accepts
// all output, so a write can fail only after close_notify was sent.
func (c *Conn) writeRecords(p []byte, mutable bool) {
	if c.layer != nil {
		c.sealRecords(p, mutable)
		return
	}
	for len(p) > recordSize {
		n := min(len(p), maxSealed)
		c.Wire.output = c.loop.Buffer(n + (n/recordSize+1)*recordOverhead)
		c.Wire.gather = true
		_, _ = c.conn.Write(p[:n])
		c.Wire.gather = false
		c.Wire.flush()
		p = p[n:]
	}
	if len(p) > 0 {
		_, _ = c.conn.Write(p)
	}
}

func (c *Conn) Probe() { c.raw.Probe() }

func (c *Conn) HasInput() bool { return c.raw.HasInput() }

func (c *Conn) Unacked() int { return c.raw.Unacked() + len(c.plaintext) }

// RTT implements loop.Transport.
func (c *Conn) RTT() time.Duration { return c.raw.RTT() }

// LimitUnacked implements loop.Transport.
func (c *Conn) LimitUnacked(limit time.Duration) { c.raw.LimitUnacked(limit) }

func (c *Conn) SinceSent() time.Duration { return c.raw.SinceSent() }

func (c *Conn) Stalled() time.Duration { return c.raw.Stalled() }

func (c *Conn) Blocked() bool { return c.raw.Blocked() }

func (c *Conn) Room() int { return max(0, c.raw.Room()-len(c.plaintext)) }

func (c *Conn) Pace() int { return c.raw.Pace() }

func (c *Conn) AwaitWritable() { c.raw.AwaitWritable() }

func (c *Conn) SetReadSize(n int) { c.raw.SetReadSize(n) }

func (c *Conn) Buffered() int { return c.raw.Buffered() + len(c.plaintext) }

func (c *Conn) Pause() {
	c.paused = true
	c.raw.Pause()
}

func (c *Conn) Resume() {
	c.paused = false
	c.resumeRaw()
	if c.inputPending {
		c.readLater()
	}
}

// resumeRaw resumes reading from the socket unless the user has paused reading. resumeRaw does nothing after Close,
// because raw may by then have been reused for another connection.
func (c *Conn) resumeRaw() {
	if !c.paused && c.state != tlsClosed {
		c.raw.Resume()
	}
}

// CloseWrite sends close_notify and FIN.
func (c *Conn) CloseWrite() {
	c.sendCloseNotify()
	c.raw.CloseWrite()
}

// Finish closes the connection after all output and close_notify are written.
func (c *Conn) Finish() {
	c.sendCloseNotify()
	c.Release()
	c.raw.Finish()
}

func (c *Conn) sendCloseNotify() {
	if c.state == tlsOpen || c.state == tlsEnded { // tlsEnded too: a peer that has stopped sending may still read
		c.flushPlaintext()
		if c.layer != nil {
			c.sealCloseNotify()
			return
		}
		_ = c.conn.CloseWrite() // fails only if close_notify was sent before, or after a failed handshake
		c.Wire.flush()
	}
}

func (c *Conn) Close() {
	c.Release()
	c.raw.Close()
}

func (c *Conn) ResetOnClose() { c.raw.ResetOnClose() }

func (c *Conn) Closed() bool { return c.raw.Closed() }

// Release aborts a handshake in progress and returns the buffers.
func (c *Conn) Release() {
	if c.state == tlsHandshaking && c.Wire.cancel != nil {
		c.Wire.cancel()
	}
	isShaking := c.state == tlsHandshaking || c.state == tlsRenegotiating
	c.state = tlsClosed
	if isShaking {
		c.Wire.handshake.abort()
	}
	c.loop.Stop(&c.shrinker)
	c.dropInput()
	if c.plaintext != nil {
		c.loop.Recycle(c.plaintext)
		c.plaintext = nil
	}
}

// MoveTo moves an idle connection to another thread. s is that thread's scheduler, and raw is the
// connection on its loop.
func (c *Conn) MoveTo(s *Scheduler, raw *loop.Conn, u loop.User) {
	c.loop, c.raw = s.loop, raw
	if c.Wire != nil {
		c.Wire.scheduler = s
	}
	c.SetUser(u)
	raw.SetUser(c)
}

// Security describes the TLS session.
func (c *Conn) Security() *Security { return SecurityOf(c.State()) }

// SecurityOf returns the results of a handshake.
func SecurityOf(s tls.ConnectionState) *Security {
	d := &Security{ALPN: s.NegotiatedProtocol, ServerName: s.ServerName, Version: s.Version, Suite: s.CipherSuite}
	if len(s.PeerCertificates) > 0 {
		subject := &s.PeerCertificates[0].Subject
		d.Subject, d.CommonName, d.Peer = subject.String(), subject.CommonName, &Peer{Sent: s.PeerCertificates, Chains: s.VerifiedChains}
	}
	return d
}

// Security describes the TLS session of a connection. It never changes.
type Security struct {
	ALPN       string
	ServerName string
	Subject    string // the subject of the verified client certificate, or "" if there is none
	CommonName string // the common name in that certificate
	Peer       *Peer  // nil without a client certificate

	Version, Suite uint16
}

// SecuritySet lets connections with equal sessions share one Security, so that the garbage collector has an object less
// to scan for each. The zero value is ready to use, on one thread.
type SecuritySet struct{ known map[Security]*Security }

// Share returns s, or an equal Security that it has returned before.
func (set *SecuritySet) Share(s *Security) *Security {
	const maxKnown, maxName = 256, 253 // clients choose the names
	if s.Peer != nil || len(s.ServerName) > maxName {
		return s
	}
	if shared := set.known[*s]; shared != nil {
		return shared
	}
	if set.known == nil || len(set.known) == maxKnown {
		set.known = map[Security]*Security{}
	}
	set.known[*s] = s
	return s
}

// Peer holds a client's certificates.
type Peer struct {
	Sent   []*x509.Certificate   // as sent in the handshake, starting with the client's own
	Chains [][]*x509.Certificate // from the client's certificate to the CAs that the handshake trusted
}

// ErrTruncated reports that a TLS stream ended without close_notify, so data may be
// missing.
var ErrTruncated = errors.New("connection closed without close_notify")
