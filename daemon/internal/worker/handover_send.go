package worker

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

const (
	// A batch is full once it reaches maxBatchBytes, so its last group may take it over the limit. The size of a single
	// group is limited by proxy.Handover.Encode.
	maxBatchBytes = 4 << 20
	replyTimeout  = 10 * time.Second
	// peerTimeout is how long the sender waits for its first receiver, or for the next one after a failure. A short
	// time is enough, because a running supervisor notices the death of a receiver at once.
	peerTimeout = 3 * time.Second
)

// connSender hands over a worker's connections. The event loops fill the connSender's queue, up to the limit that
// proxy.Proxy.Export sets.
type connSender struct {
	process *process
	server  handoverServer
	wake    chan struct{}
	peers   chan *control.Conn // delivers a newer receiver to replace the current one; send only under process.mu

	mu     sync.Mutex // guards the fields below
	queue  []*proxy.Handover
	isOpen bool // a receiver is ready for the queued connections
}

// sendConnections starts to hand over all connections that can move, or replaces the receiver.
func (p *process) sendConnections(m control.Message) error {
	server, ok := p.server.(handoverServer)
	if !ok {
		return errNoHandover
	}
	c, err := peerConn(m)
	if err == nil {
		p.sendTo(server, c)
	}
	return err
}

func (p *process) sendTo(server handoverServer, c *control.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.awaitReceiver(server)
	select {
	case unused := <-p.sender.peers:
		unused.Close()
	default:
	}
	p.sender.peers <- c
}

// awaitReceiver starts the sender, unless it runs. The drain then keeps the connections open while the sender waits for
// a receiver, which it does for peerTimeout. The caller holds mu.
func (p *process) awaitReceiver(server handoverServer) {
	if p.sender != nil {
		return
	}
	p.sender = &connSender{process: p, server: server, wake: make(chan struct{}, 1), peers: make(chan *control.Conn, 1)}
	server.Export(0, p.sender.enqueue) // the receiver's formats are not known yet, and 0 exports nothing
	go p.sender.run()
}

// run sends to one receiver after another, until none is left.
func (g *connSender) run() {
	for peer := g.nextPeer(); peer != nil; {
		next, err := g.serve(peer)
		peer.Close()
		g.server.Export(0, g.enqueue)
		g.setOpen(false)
		if err != nil {
			g.process.log.Warn("stopped transferring connections to a worker", "err", err)
			next = g.nextPeer()
		}
		peer = next
	}
}

// nextPeer waits for a receiver, or ends the handover and returns nil.
func (g *connSender) nextPeer() *control.Conn {
	select {
	case c := <-g.peers:
		return c
	case <-time.After(peerTimeout):
	}
	p := g.process
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(g.peers) > 0 {
		return <-g.peers
	}
	p.sender = nil
	g.server.EndExport()
	return nil
}

// serve sends batches to peer until sending fails or a newer receiver arrives.
func (g *connSender) serve(peer *control.Conn) (newer *control.Conn, err error) {
	hello, err := exchange(peer, batch{}, nil, replyTimeout)
	if err != nil {
		return nil, err
	}
	reads := proxy.ParseFormats(hello.Reads)
	if reads == 0 {
		return nil, fmt.Errorf("the new worker reads the formats %q, but this one writes %q", hello.Reads, proxy.SupportedFormats.Names())
	}
	g.setOpen(true)
	g.server.Export(reads, g.enqueue)
	for {
		select {
		case newer = <-g.peers:
			return newer, nil
		case <-g.wake:
		}
		if all, b := g.nextBatch(reads); len(all) > 0 {
			if err := g.send(peer, all, b, replyTimeout); err != nil {
				return nil, err
			}
		}
	}
}

// enqueue queues a group for sending, or gives the group back if there is no receiver. The event loops call enqueue.
func (g *connSender) enqueue(h *proxy.Handover) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isOpen {
		g.server.Reclaim(h, false)
		return
	}
	g.queue = append(g.queue, h)
	g.signal()
}

func (g *connSender) signal() {
	select {
	case g.wake <- struct{}{}:
	default: // a signal is already pending
	}
}

// setOpen opens or closes the queue. Any queued connections go back to the server, so that they do not stall while
// there is no receiver.
func (g *connSender) setOpen(open bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, h := range g.queue {
		g.server.Reclaim(h, false)
	}
	g.queue, g.isOpen = nil, open
}

// nextBatch removes a message's worth of groups from the queue, and encodes them.
func (g *connSender) nextBatch(reads proxy.Formats) (all []*proxy.Handover, b batch) {
	g.mu.Lock()
	waiting := g.queue
	g.queue = nil
	g.mu.Unlock()
	for size := 0; len(waiting) > 0 && size < maxBatchBytes; waiting = waiting[1:] {
		h := waiting[0]
		text, err := h.Encode(reads)
		if err != nil {
			// The group is too large, or was prepared for the previous receiver. Give it back to the server.
			g.process.log.Warn("cannot encode a group of connections, which stays in the old worker", "clients", len(h.Clients), "err", err)
			g.server.Reclaim(h, true)
			continue
		}
		all, b.Connections, size = append(all, h), append(b.Connections, text), size+len(text)
	}
	if len(waiting) > 0 {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.queue = append(waiting, g.queue...)
		g.signal()
	}
	return all, b
}

// errInDoubt means that the sender cannot tell whether the receiver has started serving a batch.
var errInDoubt = errors.New("the new worker did not confirm a batch of connections, so this worker has given them up")

// send hands over one batch, and tells the server the result for each group.
func (g *connSender) send(peer *control.Conn, all []*proxy.Handover, b batch, timeout time.Duration) error {
	var fds []int
	for _, h := range all {
		fds = append(fds, h.FDs()...)
	}
	reply, err := exchange(peer, b, fds, timeout)
	for i, h := range all {
		switch {
		case err != nil && !errors.Is(err, errInDoubt):
			g.server.Reclaim(h, false)
		case err == nil && slices.Contains(reply.Rejected, i):
			g.server.Reclaim(h, true)
		default:
			h.Close()
			g.server.Transferred(h, err == nil)
		}
	}
	if err == nil && len(reply.Rejected) > 0 {
		g.process.log.Info("the new worker rejected connections, which stay in the old worker", "rejected", len(reply.Rejected),
			"of", len(all), "why", reply.Why)
	}
	return err
}

// exchange sends a batch and returns the reply. If the error is errInDoubt, the receiver may be serving the batch's
// connections. Any other error guarantees that it is not.
func exchange(peer *control.Conn, b batch, fds []int, timeout time.Duration) (reply batchReply, err error) {
	for ; len(fds) > control.MaxFDs; fds = fds[control.MaxFDs:] {
		if err := peer.Send(control.Message{ID: 1, Op: opSockets}, nil, fds[:control.MaxFDs]); err != nil {
			return reply, err
		}
	}
	if err := peer.Send(control.Message{ID: 1, Op: opBatch}, b, fds); err != nil {
		return reply, err
	}
	var m control.Message
	if err = peer.Unix.SetReadDeadline(time.Now().Add(timeout)); err == nil {
		m, err = peer.Receive()
	}
	if err == nil {
		control.CloseAll(m.Fds)
		err = m.Into(&reply)
	}
	switch {
	case err == nil:
		return reply, nil
	case errors.Is(err, io.EOF), isClosedByPeer(err):
		return reply, fmt.Errorf("the new worker has exited: %w", err)
	case len(b.Connections) == 0:
		return reply, err
	}
	return reply, fmt.Errorf("%w: %w", errInDoubt, err)
}
