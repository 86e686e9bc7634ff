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

// An old worker sends its connections directly to a new worker, over a socket pair that the supervisor sets up. The
// handover therefore continues if the supervisor exits. Connections travel in groups (proxy.Handover), and a batch
// holds several groups. The sender keeps its own descriptors for a batch until the receiver replies.
//
// Two workers must never serve the same connection, because with TLS both would encrypt using the same nonces. Each
// side acts only on what it can prove about the other:
//   - The receiver serves a group only after writing its whole reply, or after the sender has closed the socket pair.
//   - The sender resumes serving a group in only three cases: the reply rejects the group, the sender could not write
//     the whole batch, or the receiver has closed the pair without a complete reply.
//   - The sender never closes the pair before the receiver does, unless it has given up the batch.
//
// In every other case both sides close their descriptors, and the connections end.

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

// These are the operations that the sender uses.
const (
	opBatch = "connections"
	// opSockets precedes a batch, and carries the descriptors that do not fit into the batch message. It gets no reply.
	opSockets = "sockets"
)

// batch carries groups of connections, each encoded by proxy.Handover.Encode. The message carries the descriptors of
// all groups, in order. The first batch is empty, and the reply to that batch names the formats that the receiver can
// read.
type batch struct {
	Connections []json.RawMessage `json:"connections"`
}

// batchReply lists the indexes of a batch's rejected entries, and the reason for the first rejection.
type batchReply struct {
	Rejected []int    `json:"rejected,omitempty"`
	Why      string   `json:"why,omitempty"`
	Reads    []string `json:"reads,omitempty"` // the supported formats, in reply to an empty batch
}

// peerConn returns a connection to another worker, over the descriptor that came with m.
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

// maxGrownTable is the largest descriptor table that a receiver allocates in advance. Such a table takes 2 MiB of
// kernel memory.
const maxGrownTable = 1 << 18

// growDescriptorTable enlarges the descriptor table before the first batch arrives. Each time the kernel doubles the
// table of a multi-threaded process, the kernel waits for an RCU grace period of 10 ms or more. If the table grew
// during a batch, the batch's connections would pause for that long.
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

// runReceive imports batches until the sending worker closes the pair.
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
			} else {
				// The reply could not be sent, so do not serve these connections. The sender takes them back when it
				// sees the socket pair close.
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

// receiveBatch returns the next batch with all its descriptors. The caller owns the descriptors, even after an error.
// Only the limit on open files bounds their number.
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

// reserveBatch asks the server to make room for each group. reserveBatch returns the accepted groups, and closes the
// rejected groups.
func reserveBatch(server handoverServer, b batch, fds []int) (reply batchReply, taken []*proxy.Handover) {
	if len(b.Connections) == 0 {
		reply.Reads = proxy.SupportedFormats.Names()
	}
	var misaligned error
	for i, text := range b.Connections {
		h, n, err := proxy.DecodeHandover(text, fds)
		// It is unknown how many descriptors belong to this entry. So reject all later entries too, because they might
		// get this entry's sockets.
		if n == 0 && err != nil {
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
