package h2

import (
	"encoding/binary"
	"math"

	"golang.org/x/net/http2/hpack"
)

// Conn is one HTTP/2 connection. It is not safe for concurrent use.
type Conn struct {
	config  *Config
	spares  *Spares // may be nil
	handler Handler
	now     Now
	err     *ConnError

	streams  streamSet
	finished []*Stream // streams that have ended in both directions, and await the call to Handler.Closed
	retired  []*Stream // removed streams that have yet to be returned to the pool
	nextID   uint32    // the next stream ID; clients only
	lastID   uint32    // the peer's highest stream ID; servers only

	// Input.
	started          bool // the budget's clock has started, at the first Receive or at Import
	settingsReceived bool // the peer's SETTINGS arrived
	prefaceRead      int
	partialFrame     *buffer // incomplete frame, or nil
	data             data
	block            block
	decoder          *hpack.Decoder
	budget           Budget

	recvWindow int64
	recvCredit int64

	// Output.
	output        *buffer // nil if empty
	outputWritten int     // bytes of output that were written
	encoder       encoder
	lastData      int32  // offset in output of the DATA frame that extendFrame may still grow, or -1
	batch         uint32 // counts the calls of endBatch
	sendWindow    int64
	// windowDebt is how many bytes of WINDOW_UPDATE the peer still owes for the DATA that we sent. Sending n bytes adds
	// 2*n, because the peer updates both the stream's window and the connection's.
	windowDebt int64
	section    section // the header section being encoded

	// Order of the output, see schedule.go.
	senders         *Stream          // ring of streams that can send data
	allowance       int64            // how many more DATA bytes may be sent; see Allow
	overtaken       int32            // bytes that other streams have sent while the ring's first stream waited
	prioritized     bool             // some stream has been given a priority other than the default
	equalShares     bool             // set by IgnorePriorities
	hasExpired      bool             // the last call to ExpirePriorities found a long download
	earlyPriorities *EarlyPriorities // priorities for streams not yet opened; nil until needed

	// State of the peer.
	settingsAcked  bool // the peer has acknowledged our SETTINGS
	peerConnect    bool
	goawayReceived bool
	peerStreams    uint32
	peerWindow     uint32
	peerHeaderList uint32 // maximum size of a header list, in bytes
	peerProcessed  int    // the result of Conn.Processed; clients only
	pongs          int

	// resetStreams holds the IDs of the streams that this side reset most recently.
	resetStreams []uint32
	resetCount   int

	draining        bool
	endsHeld        bool // set by HoldEnds
	transportFailed bool // nothing can be sent or received any more
	hasGoawayCode   bool // this process has received a GOAWAY
	goawayCode      ErrCode
	lastAccepted    *uint32 // set by the final GOAWAY; streams with higher IDs are refused
}

// withDefaults replaces zero values by defaults.
func (c Config) withDefaults() *Config {
	number := func(v *uint32, d uint32) {
		if *v == 0 {
			*v = d
		}
	}
	number(&c.Streams, 100)
	number(&c.StreamWindow, DefaultStreamWindow)
	number(&c.ConnWindow, 8<<20)
	number(&c.HeaderList, 64<<10)
	c.StreamWindow = min(max(c.StreamWindow, defaultWindow), maxWindow)
	c.ConnWindow = min(max(c.ConnWindow, defaultWindow), maxWindow)
	if c.Fields == 0 {
		c.Fields = 100
	}
	if c.Resets == 0 {
		c.Resets = 100
	}
	if c.Control == 0 {
		c.Control = 1000
	}
	return &c
}

// New creates a connection and queues the first output, a SETTINGS frame. A client sends the preface before that frame,
// and a server expects its input to begin with the preface.
func New(config *Config, h Handler) *Conn {
	c := newConn(config, h)
	c.sendPreface()
	return c
}

func newConn(config *Config, h Handler) *Conn {
	c := &Conn{
		config:         config.withDefaults(),
		handler:        h,
		nextID:         1,
		peerProcessed:  -1,
		peerHeaderList: math.MaxUint32,
		peerStreams:    100, // until the peer's SETTINGS arrive
		peerWindow:     defaultWindow,
		sendWindow:     defaultWindow,
		allowance:      math.MaxInt64,
		lastData:       -1,
		batch:          1,
	}
	c.recvWindow = int64(c.config.ConnWindow)
	c.budget.tokens = c.config.Control
	c.block.reset()
	c.decoder = hpack.NewDecoder(decoderTableSize, c.emit)
	c.decoder.SetMaxStringLength(2 * c.config.maxString())
	c.encoder.shared = c.config.Client
	if c.config.Client {
		c.prefaceRead = len(Preface) // the input of a client has no preface
	}
	return c
}

// Open opens a stream for a request. The caller must then call BeginHead. Open returns ErrNoStream if no stream is
// available.
//
// Set noBodyResponse for a request such as HEAD, whose response has no body even if it has a Content-Length.
func (c *Conn) Open(owner any, noBodyResponse bool) (*Stream, error) {
	if c.Available() == 0 {
		return nil, ErrNoStream
	}
	s := c.add(c.nextID)
	c.nextID += 2
	s.Owner = owner
	if noBodyResponse {
		s.flags |= noBody
	}
	return s, nil
}

// Available returns how many streams Open can open now.
func (c *Conn) Available() int {
	if c.err != nil || c.transportFailed || c.goawayReceived || c.draining || !c.config.Client || c.nextID > maxWindow {
		return 0
	}
	return max(0, int(min(c.peerStreams, 1<<20))-c.streams.len)
}

// Opened returns how many streams Open has opened so far.
func (c *Conn) Opened() int { return int(c.nextID-1) / 2 }

// Processed returns how many of the opened streams the peer may have processed, according to the peer's GOAWAY. The
// result is -1 if no GOAWAY has arrived.
func (c *Conn) Processed() int { return c.peerProcessed }

// PeerHeaderList returns the maximum size of a header list that the peer accepts. Each
// field counts with its name, its value and 32 bytes (RFC 9113, section 6.5.2).
func (c *Conn) PeerHeaderList() int { return int(c.peerHeaderList) }

// ExtendedConnect reports whether the peer supports extended CONNECT.
func (c *Conn) ExtendedConnect() bool { return c.peerConnect }

// SettingsReceived reports whether the peer's SETTINGS have arrived.
func (c *Conn) SettingsReceived() bool { return c.settingsReceived }

// Partial reports whether the peer has sent an incomplete preface, frame or header section.
func (c *Conn) Partial() bool { return !c.settingsReceived || c.partialFrame != nil || c.block.id != 0 }

// Streams returns the number of open streams.
func (c *Conn) Streams() int { return c.streams.len }

// Stream returns the open stream with an ID, or nil.
func (c *Conn) Stream(id uint32) *Stream { return c.streams.get(id) }

// Each calls f for every open stream. f may reset the stream.
func (c *Conn) Each(f func(*Stream)) {
	for s := range c.streams.all() {
		f(s)
	}
}

// drainPing is the payload of the PING before the first GOAWAY.
const drainPing = 0x6369727175652d31

// Drain begins a graceful shutdown. It sends a PING, followed by a GOAWAY that only warns the peer. New streams are
// still accepted until the final GOAWAY. That is sent when the peer acknowledges the PING, or when the owner calls
// DrainNow.
//
// The PING comes first because Python's h2 library fails if a PING arrives after a GOAWAY.
func (c *Conn) Drain() {
	if c.draining || c.err != nil {
		return
	}
	c.draining = true
	if c.config.Client {
		return // a client's GOAWAY would have no effect, because servers open no streams
	}
	b := appendFrame(c.outputBuffer(), 8, framePing, 0, 0)
	b = binary.BigEndian.AppendUint64(b, drainPing)
	c.output.b = appendGoaway(b, maxWindow, NoError, "")
}

// HoldEnds controls whether END_STREAM and trailers are held back on all streams. This lets the owner decide whether
// the peer sees them before or after a GOAWAY. HoldEnds(false) releases them, ahead of any output that is added later.
//
// Stream.Finished is true even while the stream's END_STREAM is held back.
func (c *Conn) HoldEnds(on bool) {
	c.endsHeld = on
	if on || c.err != nil || c.transportFailed {
		return
	}
	for s := range c.streams.all() {
		c.addSender(s)
	}
	c.pump()
}

// DrainNow sends the final GOAWAY. Later streams are refused.
func (c *Conn) DrainNow() {
	c.draining = true
	if c.lastAccepted != nil || c.err != nil || c.config.Client {
		return
	}
	last := c.lastID
	c.lastAccepted = &last
	c.output.b = appendGoaway(c.outputBuffer(), last, NoError, "")
}

// Close ends the connection and all streams with a GOAWAY.
func (c *Conn) Close(code ErrCode) { c.fail(code, "") }

func (c *Conn) onPong(v uint64) {
	c.pongs++
	if v == drainPing && c.draining {
		c.DrainNow()
	}
}

// Ping sends a PING. Call Conn.Pongs to see whether the peer has answered.
func (c *Conn) Ping() {
	if c.err == nil {
		c.output.b = binary.BigEndian.AppendUint64(appendFrame(c.outputBuffer(), 8, framePing, 0, 0), 0)
	}
}

// Pongs returns how many PINGs the peer has acknowledged.
func (c *Conn) Pongs() int { return c.pongs }

// GoingAway reports whether one side has announced the end of the connection.
func (c *Conn) GoingAway() bool {
	return c.goawayReceived || c.draining || c.err != nil || c.transportFailed
}

// Done reports that the connection has no streams and no output left and can be closed.
func (c *Conn) Done() bool {
	if c.transportFailed {
		return true
	}
	if c.pending() > 0 || c.streams.len > 0 {
		return c.err != nil && c.pending() == 0
	}
	if c.config.Client {
		return c.GoingAway()
	}
	return c.err != nil || c.lastAccepted != nil || c.goawayReceived
}

// Fail ends all streams with err, because the transport has failed. Nothing is sent any
// more.
func (c *Conn) Fail(err error) {
	c.transportFailed = true
	c.dropAll(err)
	c.reap()
	c.releaseOut()
}

// fail ends the connection with a GOAWAY, because the peer has violated the protocol.
func (c *Conn) fail(code ErrCode, reason string) {
	if c.err != nil {
		return
	}
	last := c.lastID
	if c.config.Client {
		last = 0
	}
	c.output.b = appendGoaway(c.outputBuffer(), last, code, reason)
	c.err = &ConnError{Code: code, Reason: reason}
	c.dropAll(c.err)
}

func (c *Conn) dropAll(err error) {
	for s := range c.streams.all() {
		c.drop(s, err)
	}
}

// outputBuffer returns the output for appending.
func (c *Conn) outputBuffer() []byte {
	if c.output == nil {
		c.output = c.spares.takeBuffer()
	}
	return c.output.b
}

func (c *Conn) releaseOut() {
	if c.output != nil {
		c.spares.putBuffer(c.output)
		c.output, c.outputWritten = nil, 0
		c.endBatch()
	}
}
