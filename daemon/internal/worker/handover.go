package worker

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// An old worker sends its connections directly to a new one. The supervisor connects them by a socket pair, so the handover
// continues if the supervisor exits. The sender keeps duplicates of a batch until the receiver replies.
//
// A connection must never have two holders: with TLS, both would encrypt under the same nonces. Each side decides by what
// it can prove about the other:
//
//   - The receiver serves a group only if it has written the whole reply, or the sender has closed the pair.
//   - The sender serves a group again only if the reply rejects it, if it could not write the whole batch, or if the receiver
//     has closed the pair without a whole reply. It closes the pair first only after it has given the batch up.
//
// In every other case both close their descriptors, and the connections end.

// handoverServer is a Server that can hand over connections; see proxy.Proxy.
type handoverServer interface {
	Export(reads proxy.Formats, give func(*proxy.Handover))
	EndExport()
	Transferred(h *proxy.Handover, confirmed bool)
	Reclaim(h *proxy.Handover, rejected bool)
	Reserve(*proxy.Handover) error
	Import(*proxy.Handover)
	Cancel(*proxy.Handover)
}

// The messages of the sender.
const (
	opBatch   = "connections"
	opSockets = "sockets" // the first descriptors of the next batch, if one message cannot have all; it gets no reply
)

// batch has the results of proxy.Handover.Encode. Its descriptors are those of all entries, in order. The first batch is
// empty, and its reply names the formats.
type batch struct {
	Connections []json.RawMessage `json:"connections"`
}

// batchReply lists the rejected entries of a batch by index, with the reason of the first.
type batchReply struct {
	Rejected []int    `json:"refused,omitempty"`
	Why      string   `json:"why,omitempty"`
	Reads    []string `json:"reads,omitempty"` // for an empty batch
}

// peerConn returns a connection on the descriptor of a message.
func peerConn(m control.Message) (*control.Conn, error) {
	if len(m.Fds) != 1 {
		return nil, fmt.Errorf("%d descriptors for a handover; expected 1", len(m.Fds))
	}
	dup, err := unix.FcntlInt(uintptr(m.Fds[0]), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(dup), "handover")
	defer file.Close()
	c, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	return control.NewConn(c.(*net.UnixConn)), nil
}

var errNoHandover = errors.New("this worker cannot transfer connections")

// receiveConnections accepts connections from an old worker.
func (p *process) receiveConnections(m control.Message) error {
	server, ok := p.server.(handoverServer)
	if !ok {
		return errNoHandover
	}
	c, err := peerConn(m)
	if err != nil {
		return err
	}
	go func() {
		growDescriptorTable()
		p.runReceive(c, server)
	}()
	return nil
}

// maxGrownTable is the number of descriptors for which a receiver makes room at once: 2 MiB of the kernel's memory.
const maxGrownTable = 1 << 18

// growDescriptorTable precedes the first batch. Each time the kernel doubles the table of a process with threads, it waits
// for an RCU grace period of 10 ms or more, and the connections of a batch would pause for that time.
func growDescriptorTable() {
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) != nil {
		return
	}
	if fd, err := unix.FcntlInt(2, unix.F_DUPFD_CLOEXEC, int(min(files.Cur, maxGrownTable))-1); err == nil {
		unix.Close(fd)
	}
}

// pair is a control.Conn between two workers.
type pair interface {
	Send(m control.Message, body any, fds []int) error
	Receive() (control.Message, error)
	Close()
}

// runReceive ends when the sending worker has closed the pair.
func (p *process) runReceive(c pair, server handoverServer) {
	defer c.Close()
	for {
		m, err := receiveBatch(c)
		var b batch
		if err == nil {
			err = m.Into(&b)
		}
		if err != nil {
			control.CloseAll(m.Fds)
			return
		}
		reply, taken := reserveBatch(server, b, m.Fds)
		err = c.Send(control.Message{ID: m.ID}, reply, nil)
		for _, h := range taken {
			if err == nil || isClosedByPeer(err) {
				server.Import(h)
			} else { // the sender will take the end of the pair for a rejection
				h.Close()
				server.Cancel(h)
			}
		}
		if err != nil {
			return
		}
	}
}

func isClosedByPeer(err error) bool {
	return errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)
}

// receiveBatch returns the next batch with all its descriptors, which the caller also owns after an error. The limit of open
// files bounds them.
func receiveBatch(c pair) (control.Message, error) {
	var fds []int
	for {
		m, err := c.Receive()
		fds = append(fds, m.Fds...)
		if err != nil || m.Fault != nil || m.Op != opSockets {
			m.Fds = fds
			return m, err
		}
	}
}

// reserveBatch closes the groups that the server rejects, and returns the others.
func reserveBatch(server handoverServer, b batch, fds []int) (reply batchReply, taken []*proxy.Handover) {
	if len(b.Connections) == 0 {
		reply.Reads = proxy.SupportedFormats.Names()
	}
	var misaligned error
	for i, text := range b.Connections {
		h, n, err := proxy.DecodeHandover(text, fds)
		if n == 0 && err != nil { // the next entries would get the sockets of this one
			misaligned = err
		}
		if err = cmp.Or(misaligned, err); err == nil {
			err = server.Reserve(h)
		}
		if err == nil {
			taken = append(taken, h)
		} else {
			control.CloseAll(fds[:n])
			reply.Rejected, reply.Why = append(reply.Rejected, i), cmp.Or(reply.Why, err.Error())
		}
		fds = fds[n:]
	}
	control.CloseAll(fds)
	return reply, taken
}
