package tlsconn

import (
	"crypto/tls"
	"io"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
)

// takeOver switches the connection from crypto/tls to the record layer (package tlsrecord) after the handshake. If that
// is impossible, it stores the reason in Wire.fallback.
func (c *Conn) takeOver(s tls.ConnectionState) {
	w := c.Wire
	capture := w.capture
	w.capture = nil
	switch {
	case capture == nil:
		w.fallback = tlsrecord.Off
	case c.records != nil:
		w.fallback = tlsrecord.Renegotiation
		capture.Discard()
	default:
		c.layer, w.fallback = capture.Take(s.Version, s.CipherSuite)
	}
	if c.layer == nil {
		return
	}
	c.session = sessionOf(s)
	c.input, c.ticket, c.readErr = c.loop.Append(nil, w.Input), w.ticket, w.readErr
	w.Input, w.ticket, w.readErr, w.muted = nil, nil, nil, true
	if w.isServer || s.Version != tls.VersionTLS13 {
		c.conn, c.Wire = nil, nil
	}
	if c.idleUser == nil {
		c.loop.Set(&c.shrinker, firstShrink, c)
	}
}

// HasRecordLayer reports whether the record layer has taken the connection over. If the result is false at the end of
// the handshake, the connection can never move to another process.
func (c *Conn) HasRecordLayer() bool { return c.layer != nil }

// Fallback returns why the connection stays with crypto/tls after its handshake, or "".
func (c *Conn) Fallback() string {
	if c.Wire == nil {
		return ""
	}
	return string(c.Wire.fallback)
}

// openRecords decrypts and delivers the stored input and then p. It stores whatever it could not deliver, and does not
// change p.
func (c *Conn) openRecords(p []byte) {
	if c.readErr != nil {
		p = nil // ignore anything after close_notify
	}
	// Return if openRecords is already running further up the stack. No input is lost: the socket delivers nothing
	// while the outer call runs, so p is empty.
	if c.reading {
		return
	}
	c.reading, c.inputPending = true, false
	if c.input != nil {
		p = c.completeInput(p)
	}
	c.storeInput(c.deliver(p))
	if c.readErr != nil && !c.paused && c.state == tlsOpen {
		c.endInput(c.readErr)
	}
	if c.state != tlsOpen {
		c.dropInput()
		// The next branch answers a pending KeyUpdate request, unless output is backed up. In that case the answer goes
		// out with the next data.
	} else if c.layer.UpdateDue() && c.raw.Buffered() == 0 && c.beginOutput() {
		c.raw.Write(c.layer.AppendUpdate(nil))
	}
	c.inputPending = c.state == tlsOpen && c.paused && (c.input != nil || c.readErr != nil)
	c.reading = false
	c.notifyIdle()
}

// completeInput moves bytes from p to the stored input until the stored input ends with a whole record. It returns the
// rest of p.
func (c *Conn) completeInput(p []byte) []byte {
	// If the user has paused, a whole record may still be waiting in the stored input. Queue all of p behind it.
	if tlsrecord.Missing(c.input[c.inputAt:]) == 0 {
		c.storeInput(p)
		return nil
	}
	for {
		n := min(len(p), tlsrecord.Missing(c.input[c.inputAt:]))
		if n == 0 {
			return p
		}
		c.storeInput(p[:n])
		p = p[n:]
	}
}

func (c *Conn) storeInput(p []byte) {
	if len(p) == 0 || c.state != tlsOpen {
		return
	}
	if c.inputAt > 0 {
		c.input, c.inputAt = c.input[:copy(c.input, c.input[c.inputAt:])], 0
	}
	c.input = c.loop.Append(c.input, p)
}

func (c *Conn) dropInput() {
	if c.input != nil {
		c.loop.Recycle(c.input)
		c.input, c.inputAt = nil, 0
	}
}

// deliver decrypts the whole records in the stored input and in p, and passes their data to the user until the user
// pauses. It returns the rest of p. The user gets the data of many records at once, so that one write can forward it
// all. No plaintext is ever stored.
func (c *Conn) deliver(p []byte) []byte {
	for last := 0; !c.paused && c.state == tlsOpen; {
		left := len(c.input[c.inputAt:]) + len(p)
		if left == 0 || left == last {
			break
		}
		last = left
		data, err := c.decryptStored(c.loop.Buffer(min(left, loop.MaxIO)))
		if err == nil && c.input == nil {
			data, p, err = c.decrypt(data, p)
		}
		if len(data) > 0 {
			c.user.Received(data)
		}
		c.loop.Recycle(data)
		if err != nil && c.state == tlsOpen {
			c.closeReceived, c.readErr = err == io.EOF, err
			c.dropInput()
			c.sendAlert(err)
			return nil
		}
	}
	return p
}

// decryptStored calls Conn.decrypt on the buffered input.
func (c *Conn) decryptStored(data []byte) ([]byte, error) {
	data, rest, err := c.decrypt(data, c.input[c.inputAt:])
	c.inputAt = uint32(len(c.input) - len(rest))
	if len(rest) == 0 {
		c.dropInput()
	}
	return data, err
}

// decrypt decrypts the whole records in p, and appends their plaintext to data as long as data has capacity. It returns
// the remaining records as rest.
func (c *Conn) decrypt(data, p []byte) (_, rest []byte, err error) {
	for {
		size, err := c.layer.Size(p)
		if size == 0 || size > cap(data)-len(data) {
			return data, p, err
		}
		c.useKeys()
		opened, err := c.layer.Open(data[len(data):], p[:size])
		switch {
		case err != nil:
			return data, nil, err
		case len(opened) > 0 && c.conn != nil:
			c.conn, c.Wire = nil, nil
		case c.conn != nil:
			// Only crypto/tls can store a backend's session tickets. So crypto/tls also reads a copy of each record,
			// until the first application data arrives.
			c.Wire.borrow(p[:size])
			_, _ = c.conn.Read(data[:1]) // if crypto/tls rejects a ticket, that ticket is simply not stored
			c.Wire.borrow(nil)
		}
		data, p = data[:len(data)+len(opened)], p[size:]
	}
}

// sealRecords encrypts p into the socket's output. If mutable is set, p may be modified, as in WriteMutable.
func (c *Conn) sealRecords(p []byte, mutable bool) {
	for len(p) > 0 && c.beginOutput() {
		n := min(len(p), maxSealed)
		out := c.raw.Reserve(n + (n/c.layer.NextSize()+1)*recordOverhead)
		for rest := p[:n]; len(rest) > 0; {
			size := min(len(rest), c.layer.NextSize())
			out = c.layer.AppendUpdate(out)
			if mutable {
				out = c.layer.SealMutable(out, rest[:size])
			} else {
				out = c.layer.Seal(out, rest[:size])
			}
			rest = rest[size:]
		}
		c.raw.Commit(out)
		p = p[n:]
	}
}

// beginOutput prepares for sending a record, and reports false if no more records may be sent. If the session ticket
// was held back (see withholdTicket), beginOutput sends it now. The ticket must go first, because it was encrypted with
// an earlier sequence number.
func (c *Conn) beginOutput() bool {
	if c.closeSent || c.failed {
		return false
	}
	if c.ticket != nil {
		c.raw.Write(c.ticket)
		c.ticket = nil
	}
	c.useKeys()
	return true
}

// sendAlert sends the alert for an error in the input.
func (c *Conn) sendAlert(err error) {
	if err == io.EOF {
		return
	}
	if c.beginOutput() {
		c.raw.Write(c.layer.AppendAlert(nil, err))
	}
	c.failed = true
}

func (c *Conn) sealCloseNotify() {
	if c.beginOutput() {
		out := c.layer.AppendCloseNotify(c.loop.Buffer(recordOverhead))
		c.raw.Write(out)
		c.loop.Recycle(out)
	}
	c.closeSent = true
}

// The ciphers' expanded key schedules take half of an idle connection's memory. So a timer drops them, and they are
// rebuilt for the next record. The timer runs only while there are schedules to drop.
const (
	// firstShrink is the delay between the handshake and the first time that the key schedules are dropped. This
	// happens even if the connection is active. The delay is short because many connections go idle after one request,
	// and a burst of such connections should not grow the heap.
	firstShrink = 100 * time.Millisecond
	// shrinkEvery is how long a connection must be idle before its key schedules are dropped again. The timers of all
	// connections fire together, which saves wake-ups.
	shrinkEvery = 2 * time.Second
)

// useKeys must be called before each record. It starts the timer that frees idle key schedules. It skips the timer if
// the connection may move to another thread, because a timer is tied to this loop.
func (c *Conn) useKeys() {
	c.keysUsed = true
	if !c.shrinker.Armed() && c.idleUser == nil {
		c.keysRebuilt = true
		c.loop.SetPeriodic(&c.shrinker, shrinkEvery, c)
	}
}

// Expired implements loop.Expirer.
func (c *Conn) Expired(*loop.Timer) {
	if c.keysUsed && c.keysRebuilt {
		c.keysUsed = false
		c.loop.SetPeriodic(&c.shrinker, shrinkEvery, c)
		return
	}
	c.layer.Shrink()
}
