package worker

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/lbd/internal/control"
	"github.com/cirque-lb/lb/l7/proxy"
)

// An old worker sends its live connections directly to a new one. The supervisor connects
// them by a socket pair, so the handover continues if the supervisor exits. The old worker
// sends a batch, and keeps duplicates until the new worker replies. Connections that the new
// worker rejects stay in the old worker and drain there, and so do all of them if the new
// worker exits. The new worker reads from a connection only after its reply, so no data is
// lost if it crashes before that.

// Bounds of a batch. One connection may have two sockets.
const (
	maxBatchBytes       = 4 << 20
	defaultReplyTimeout = 10 * time.Second
)

// replyTimeout bounds the wait for the reply to a batch. Tests shorten it.
var replyTimeout = defaultReplyTimeout

// handoverServer is a Server that can hand over connections; see proxy.Proxy.
type handoverServer interface {
	Export(give func(proxy.Handover))
	Transferred([]proxy.Handover)
	Reserve(proxy.Handover) error
	Import(proxy.Handover) error
	Reclaim(proxy.Handover)
}

// batch is a message with connections. The message has the descriptors of all of them, in
// order.
type batch struct {
	Connections []batchEntry `json:"connections"`
}

type batchEntry struct {
	proxy.Handover
	Sockets int `json:"sockets"`
}

// batchReply lists the rejected connections of a batch by index, with the reason of the
// first.
type batchReply struct {
	Rejected []int  `json:"refused,omitempty"`
	Why      string `json:"why,omitempty"`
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

var (
	errNoHandover = errors.New("this worker cannot transfer connections")
	errPeerGone   = errors.New("the new worker has exited")
)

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
	go p.runReceive(c, server)
	return nil
}

// runReceive ends when the sending worker has ended.
func (p *process) runReceive(c *control.Conn, server handoverServer) {
	defer c.Close()
	for {
		m, err := c.Receive()
		if err != nil || m.Fault != nil {
			return
		}
		var b batch
		if err := m.Into(&b); err != nil {
			control.CloseAll(m.Fds)
			return
		}
		v, taken := checkBatch(server, b, m.Fds)
		err = c.Send(control.Message{ID: m.ID}, v, nil)
		// Serve them even if the reply failed: the old worker is gone, and has closed its
		// duplicates.
		p.importAll(server, taken)
		if err != nil {
			return
		}
	}
}

// checkBatch closes the connections that the server rejects, and returns the others.
func checkBatch(server handoverServer, b batch, fds []int) (v batchReply, taken []proxy.Handover) {
	for i, h := range b.Connections {
		n := min(max(h.Sockets, 0), len(fds))
		h.FDs, fds = fds[:n:n], fds[n:]
		if err := server.Reserve(h.Handover); err != nil {
			control.CloseAll(h.FDs)
			v.Rejected = append(v.Rejected, i)
			if v.Why == "" {
				v.Why = err.Error()
			}
			continue
		}
		taken = append(taken, h.Handover)
	}
	control.CloseAll(fds)
	return v, taken
}

func (p *process) importAll(server handoverServer, all []proxy.Handover) {
	for _, h := range all {
		if err := server.Import(h); err != nil { // the configuration changed after the check
			p.log.Warn("closed a connection that was transferred to this worker", "listener", h.Listener, "err", err)
			control.CloseAll(h.FDs)
		}
	}
}

// connSender hands over the connections of a worker. The event loops fill its queue.
type connSender struct {
	process *process
	server  handoverServer
	peer    *control.Conn
	wake    chan struct{}
	spare   chan *control.Conn // replaces peer if that breaks

	mu      sync.Mutex // guards the fields below
	queue   []proxy.Handover
	stopped bool // no worker accepts connections any longer
}

// sendConnections starts to hand over all connections that can move. If a handover is
// running, the new connection is kept as a spare.
func (p *process) sendConnections(m control.Message) error {
	server, ok := p.server.(handoverServer)
	if !ok {
		return errNoHandover
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := peerConn(m)
	if err != nil {
		return err
	}
	if p.sender != nil && p.sender.addSpare(c) {
		return nil
	}
	g := &connSender{process: p, server: server, peer: c, wake: make(chan struct{}, 1), spare: make(chan *control.Conn, 1)}
	p.sender = g
	go g.runSend()
	server.Export(g.enqueue)
	return nil
}

// addSpare keeps a connection, and closes the previous spare; false: the handover has
// ended.
func (g *connSender) addSpare(c *control.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stopped {
		return false
	}
	select {
	case old := <-g.spare:
		old.Close()
	default:
	}
	g.spare <- c
	return true
}

// enqueue is called by the event loops.
func (g *connSender) enqueue(h proxy.Handover) {
	g.mu.Lock()
	over := g.stopped
	if !over {
		g.queue = append(g.queue, h)
	}
	g.mu.Unlock()
	if over {
		g.takeBack([]proxy.Handover{h})
		return
	}
	select {
	case g.wake <- struct{}{}:
	default: // runSend has a token already
	}
}

// spareTimeout bounds the wait for a new peer. A running supervisor detects the death of
// the old one at once.
const spareTimeout = time.Second

// useSpare switches to the spare connection; false: there is none.
func (g *connSender) useSpare() bool {
	g.peer.Close()
	select {
	case g.peer = <-g.spare:
		return true
	case <-time.After(spareTimeout):
		return false
	}
}

// runSend sends batches until no peer is left, or the process ends.
func (g *connSender) runSend() {
	defer func() { g.peer.Close() }()
	for range g.wake {
		for {
			b := g.nextBatch()
			if len(b) == 0 {
				break
			}
			err := g.send(b)
			if errors.Is(err, errPeerGone) && g.useSpare() {
				continue
			}
			if err != nil {
				g.process.log.Warn("stopped transferring connections; the remaining ones drain in the old worker", "err", err)
				g.stop()
				return
			}
		}
	}
}

// nextBatch removes a message's worth of connections from the queue.
func (g *connSender) nextBatch() []proxy.Handover {
	g.mu.Lock()
	defer g.mu.Unlock()
	n, fds, size := 0, 0, 0
	for _, h := range g.queue {
		fds += len(h.FDs)
		size += len(h.Unread) + len(h.Unsent) + len(h.UnsentToBackend)
		if fds > control.MaxFDs || n > 0 && size > maxBatchBytes {
			break
		}
		n++
	}
	b := g.queue[:n:n]
	if g.queue = g.queue[n:]; len(g.queue) == 0 {
		g.queue = nil
	}
	return b
}

// send hands over one batch. After an error no further batch is sent, and the connections
// that were not accepted are back in the queue or the server.
func (g *connSender) send(all []proxy.Handover) error {
	var b batch
	var fds []int
	for _, h := range all {
		b.Connections = append(b.Connections, batchEntry{h, len(h.FDs)})
		fds = append(fds, h.FDs...)
	}
	err := g.peer.Send(control.Message{ID: 1, Op: "connections"}, b, fds)
	var v batchReply
	if err == nil {
		v, err = g.reply()
	}
	switch {
	case err == nil:
	case errors.Is(err, io.EOF), errors.Is(err, unix.EPIPE), errors.Is(err, unix.ECONNRESET):
		// The peer ended without a reply, so it has not touched the connections.
		g.mu.Lock()
		g.queue = append(all, g.queue...)
		g.mu.Unlock()
		return fmt.Errorf("%w: %w", errPeerGone, err)
	default:
		// The peer may already serve them. If both processes served a connection, they would
		// corrupt its data, so this one gives it up.
		g.release(all)
		return err
	}
	refused := map[int]bool{}
	for _, i := range v.Rejected {
		refused[i] = true
	}
	var taken, left []proxy.Handover
	for i, h := range all {
		if refused[i] {
			left = append(left, h)
		} else {
			taken = append(taken, h)
		}
	}
	g.release(taken)
	if len(left) > 0 {
		g.process.log.Info("the new worker rejected connections, which drain in the old worker", "rejected", len(left), "of", len(all), "why", v.Why)
		g.takeBack(left)
	}
	return nil
}

func (g *connSender) reply() (batchReply, error) {
	var v batchReply
	if err := g.peer.Unix.SetReadDeadline(time.Now().Add(replyTimeout)); err != nil {
		return v, err
	}
	m, err := g.peer.Receive()
	if err != nil {
		return v, err
	}
	control.CloseAll(m.Fds)
	return v, m.Into(&v)
}

// release closes connections that another process serves now.
func (g *connSender) release(all []proxy.Handover) {
	for _, h := range all {
		control.CloseAll(h.FDs)
	}
	g.server.Transferred(all)
}

// takeBack returns connections to the server of this process, where they drain.
func (g *connSender) takeBack(all []proxy.Handover) {
	for _, h := range all {
		g.server.Reclaim(h)
	}
}

// stop takes back the queued connections. The event loops offer no further ones.
func (g *connSender) stop() {
	g.mu.Lock()
	waiting := g.queue
	g.queue, g.stopped = nil, true
	select {
	case c := <-g.spare:
		c.Close()
	default:
	}
	g.mu.Unlock()
	g.endExport()
	g.takeBack(waiting)
}

// endExport ends the handover, unless sendConnections has started the next one since g stopped.
func (g *connSender) endExport() {
	p := g.process
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sender == g {
		g.server.Export(nil)
	}
}
