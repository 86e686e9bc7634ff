package tlsconn

// IIS and Apache may request a client certificate only after they have read a request that needs the certificate. They
// do so by a second handshake within the TLS 1.2 connection (RFC 5246, section 7.4.1.1). crypto/tls performs that
// handshake inside Read, so Read must be able to block. Therefore, when a handshake record arrives, a coroutine reads
// from the connection until the backend's Finished message has arrived. Writes wait until then.

// recordScanner finds the boundaries and types of TLS 1.2 records from their headers, which are not encrypted.
type recordScanner struct {
	head        [5]byte
	headerBytes int // how many bytes of head have arrived
	remaining   int // bytes of the current record still to come

	cipherChanged bool // after ChangeCipherSpec: the next handshake record is Finished
}

const (
	changeCipherSpec = 20
	handshakeRecord  = 22
)

// scan advances through the records in p. It returns the number of bytes consumed, and whether a Finished message ended
// within them. If the stop argument is true, scan goes no further than the start of the next handshake record.
func (r *recordScanner) scan(p []byte, stop bool) (n int, finished bool) {
	for n < len(p) {
		if r.headerBytes < len(r.head) {
			if stop && r.headerBytes == 0 && p[n] == handshakeRecord {
				return n, finished
			}
			r.head[r.headerBytes] = p[n]
			r.headerBytes++
			n++
			r.remaining = int(r.head[3])<<8 | int(r.head[4])
			continue
		}
		taken := min(r.remaining, len(p)-n)
		n += taken
		r.remaining -= taken
		if r.remaining > 0 {
			return n, finished
		}
		r.headerBytes = 0
		switch r.head[0] {
		case changeCipherSpec:
			r.cipherChanged = true
		case handshakeRecord:
			finished = finished || r.cipherChanged
			r.cipherChanged = false
		}
	}
	return n, finished
}

// receive handles input on an open connection.
func (c *Conn) receive(p []byte) {
	n := len(p)
	if c.renegotiation != nil {
		n = 0
	} else if c.records != nil {
		n, _ = c.records.scan(p, true)
	}
	c.Wire.borrow(p[:n])
	c.renegotiation = append(c.renegotiation, p[n:]...)
	c.readAvailable()
}

// renegotiate starts the second handshake.
func (c *Conn) renegotiate() {
	first, early := c.renegotiation, make([]byte, recordSize)
	c.state, c.renegotiation = tlsRenegotiating, nil
	h := c.Wire.newHandshake(func() {
		n, _ := c.conn.Read(early) // ignore errors: the next read returns the same one
		early = early[:n]
	}, func() { c.renegotiated(early) })
	h.isCostly, h.ended, c.Wire.renegotiated = true, c.Wire.readErr, false
	c.feedHandshake(first)
	h.queue(&h.scheduler.begun)
}

// feedHandshake passes input to the handshake in progress.
func (c *Conn) feedHandshake(p []byte) {
	h := c.Wire.handshake
	if c.records != nil {
		_, finished := c.records.scan(p, false)
		h.renegotiated = h.renegotiated || finished && c.state == tlsRenegotiating
	}
	h.addInput(p)
}

// renegotiated runs on the loop when the second handshake has ended. Its argument holds any application data that was
// read after the handshake. If the handshake failed, the next Read reports the error.
func (c *Conn) renegotiated(early []byte) {
	c.state = tlsOpen
	c.readAhead = early
	c.flushPlaintext()
	c.resumeRaw()
	c.readLater()
	c.user.Writable()
}
