package quic

import (
	"bytes"
	"encoding/binary"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// burst merges a fast download's writes into fewer system calls. quic-go writes at most 20 KiB at a time, but the
// kernel accepts 60 KiB with segmentation offload (GSO). A write of the maximum size is usually followed by another at
// once, so burst holds it back briefly.
type burst struct {
	to atomic.Pointer[net.UDPAddr] // destination of the buffered data; nil if there is none

	mu            sync.Mutex
	data, control []byte
	timer         *time.Timer // nil unless a flush is scheduled
}

const (
	maxWrite   = 20 << 10 // bytes in the largest write of quic-go
	burstDelay = time.Millisecond
)

// isFull reports whether a write has only whole packets, and no room for another one.
func isFull(data, control []byte) bool {
	if len(data) < maxWrite/2 {
		return false
	}
	value := controlValue(control, unix.SOL_UDP, unix.UDP_SEGMENT)
	if len(value) != 2 {
		return false
	}
	segment := int(binary.NativeEndian.Uint16(value))
	return len(data)%segment == 0 && len(data)+segment > maxWrite
}

// sendJoined sends data, but may hold it back for up to burstDelay to merge it with the following writes. A
// connection's packets stay in order.
func (c *udpConn) sendJoined(data, control []byte, to *net.UDPAddr) error {
	b, full := &c.burst, isFull(data, control)
	if !full && b.to.Load() != to {
		return c.send(data, control, to)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.to.Load() != to || !bytes.Equal(b.control, control) {
		// Send the buffered data first. Ignore any error: the connection that wrote the data will get the same error on
		// its next write.
		_ = c.flushBurst()
		b.to.Store(to)
		b.control = append(b.control[:0], control...)
	}
	b.data = append(b.data, data...)
	if !full || len(b.data) > 2*maxWrite {
		return c.flushBurst()
	}
	if b.timer == nil {
		b.timer = time.AfterFunc(burstDelay, c.expireBurst)
	}
	return nil
}

func (c *udpConn) expireBurst() {
	c.burst.mu.Lock()
	defer c.burst.mu.Unlock()
	c.burst.timer = nil
	_ = c.flushBurst() // ignore errors: the connection's next write will fail in the same way
}

func (c *udpConn) flushBurst() (err error) {
	b := &c.burst
	if to := b.to.Load(); to != nil {
		err = c.send(b.data, b.control, to)
	}
	b.data = b.data[:0]
	b.to.Store(nil)
	return err
}
