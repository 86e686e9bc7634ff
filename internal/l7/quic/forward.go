package quic

import (
	"errors"
	"hash/crc32"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// forwarder is a udpConn that passes stray packets on to the right socket. It is used on hosts where the kernel does
// not steer packets by connection ID.
//
// Several sockets, called siblings, share one address, and the kernel picks one of them by a hash. Its choice can
// change in mid-connection, if the client's port or the number of sockets changes. The sibling that then gets a packet
// forwards it to the inbox of the sibling that has the connection. Responses go directly to the client, and no packet
// is forwarded twice.
type forwarder struct {
	*udpConn
	options *Options
	inbox   *inbox
	leaves  atomic.Bool

	// These fields belong to the goroutine that reads.
	links      map[uint16]int // descriptors that lead to the inboxes of siblings
	successors []uint16       // siblings that accept new connections
	searched   time.Time      // time of the last search for successors
	message    []byte
}

func newForwarder(c *udpConn, s siblings, o *Options) (*forwarder, error) {
	// interruptRead wakes a blocked read by setting a deadline in the past. That can fail only after Close.
	interruptRead := func() { _ = c.SetReadDeadline(time.Unix(1, 0)) }
	in, err := openInbox(s, interruptRead)
	if err != nil {
		return nil, err
	}
	return &forwarder{udpConn: c, options: o, inbox: in, links: map[uint16]int{}}, nil
}

// ReadBatch passes the next packet for this socket to quic-go.
func (f *forwarder) ReadBatch(messages []ipv4.Message, _ int) (int, error) {
	for {
		select {
		case p := <-f.inbox.packets:
			f.fill(&messages[0], p)
			return 1, nil
		default:
		}
		p, err := f.read()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded): // the inbox interrupted the read because it has packets
			_ = f.SetReadDeadline(time.Time{}) // clear the deadline; if that fails, so will the next read
		case err != nil:
			for number := range f.links {
				f.unlink(number)
			}
			return 0, err
		case !f.forward(p):
			f.fill(&messages[0], p)
			return 1, nil
		}
	}
}

// forward sends a packet to the sibling socket that has its connection. It returns false if this socket should handle
// the packet itself. It also returns false if the sibling no longer exists, so that this socket answers with a
// stateless reset.
func (f *forwarder) forward(p packet) bool {
	id, long := destinationID(p.data)
	number, found := uint16(0), false
	if len(id) == IDLength {
		number, found = f.options.SocketOf([IDLength]byte(id))
	}
	if !found && long && f.leaves.Load() {
		number, found = f.successor(id)
	}
	if !found || number == f.inbox.number || number >= maxSiblings {
		return false
	}
	f.message = p.appendTo(f.message[:0])
	err := f.send(number)
	// If the sibling has gone, a new one may have taken over its number, so reconnect and try again.
	if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
		f.unlink(number)
		err = f.send(number)
	}
	if errors.Is(err, unix.ECONNREFUSED) {
		return false
	}
	f.options.Forwarded(err == nil)
	return true
}

// destinationID returns the destination connection ID of a packet of any version (RFC 8999), or
// nil if it is truncated.
func destinationID(p []byte) (id []byte, longHeader bool) {
	switch {
	case len(p) <= IDLength:
	case p[0]&0x80 == 0:
		return p[1:][:IDLength], false
	case len(p[6:]) >= int(p[5]):
		return p[6:][:p[5]], true
	}
	return nil, false
}

// searchInterval is the minimum time between two searches for successors.
const searchInterval = 250 * time.Millisecond

// successor picks a sibling to serve a new connection, by hashing the connection ID that the client chose.
func (f *forwarder) successor(id []byte) (uint16, bool) {
	if len(f.successors) == 0 && time.Since(f.searched) >= searchInterval {
		f.successors, f.searched = f.inbox.siblings.accepting(), time.Now()
	}
	for len(f.successors) > 0 {
		at := int(crc32.ChecksumIEEE(id) % uint32(len(f.successors)))
		if f.inbox.siblings.accepts(f.successors[at]) {
			return f.successors[at], true
		}
		f.successors = slices.Delete(f.successors, at, at+1)
		if len(f.successors) == 0 {
			return f.successor(id) // none of the known siblings still accepts connections, so search again
		}
	}
	return 0, false
}

// send sends the message to a sibling. It fails instead of waiting for a slow one.
func (f *forwarder) send(number uint16) (err error) {
	fd, linked := f.links[number]
	if !linked {
		if fd, err = f.inbox.siblings.dial(number); err != nil {
			return err
		}
		f.links[number] = fd
	}
	return unix.Send(fd, f.message, unix.MSG_NOSIGNAL)
}

func (f *forwarder) unlink(number uint16) {
	if fd, linked := f.links[number]; linked {
		unix.Close(fd)
		delete(f.links, number)
	}
}

// leave passes new connections to siblings from now on.
func (f *forwarder) leave() {
	f.inbox.marker.Close()
	f.leaves.Store(true)
}

// Close closes the socket and its inbox.
func (f *forwarder) Close() error {
	f.inbox.close()
	return f.udpConn.Close()
}
