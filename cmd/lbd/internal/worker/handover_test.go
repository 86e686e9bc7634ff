package worker

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/lbd/internal/control"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l7/proxy"
)

// fakeHandoverServer is a handoverServer that records the numbers of its connections.
type fakeHandoverServer struct {
	mu          sync.Mutex
	reject      func(proxy.Handover) error
	imported    []uint32 // imported connections
	reclaimed   []uint32
	transferred int
	over        bool // Export was called with nil
}

func (h *fakeHandoverServer) Export(give func(proxy.Handover)) { h.do(func() { h.over = give == nil }) }
func (h *fakeHandoverServer) Transferred(all []proxy.Handover) {
	h.do(func() { h.transferred += len(all) })
}
func (h *fakeHandoverServer) Reclaim(c proxy.Handover) {
	h.do(func() { h.reclaimed = append(h.reclaimed, c.Requests) })
	control.CloseAll(c.FDs)
}

func (h *fakeHandoverServer) Reserve(c proxy.Handover) error {
	if h.reject != nil {
		return h.reject(c)
	}
	return nil
}

func (h *fakeHandoverServer) Import(c proxy.Handover) error {
	h.do(func() { h.imported = append(h.imported, c.Requests) })
	control.CloseAll(c.FDs)
	return nil
}

func (h *fakeHandoverServer) do(what func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	what()
}

func (h *fakeHandoverServer) is(ok func() bool) func() bool {
	return func() (is bool) { h.do(func() { is = ok() }); return is }
}

// connPair returns two connected ends.
func connPair(t *testing.T) (a, b *control.Conn) {
	t.Helper()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	made := make([]*control.Conn, 2)
	for i, fd := range ends {
		f := os.NewFile(uintptr(fd), "line")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		made[i] = control.NewConn(c.(*net.UnixConn))
	}
	return made[0], made[1]
}

// newSender starts to send n connections, each with one socket.
func newSender(t *testing.T, server *fakeHandoverServer, line *control.Conn, n int) *connSender {
	t.Helper()
	p := &process{log: slog.New(slog.DiscardHandler)}
	g := &connSender{process: p, server: server, peer: line, wake: make(chan struct{}, 1), spare: make(chan *control.Conn, 1)}
	p.sender = g
	for i := range n {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		g.enqueue(proxy.Handover{Version: proxy.HandoverVersion, Requests: uint32(i), FDs: []int{fd}})
	}
	go g.runSend()
	return g
}

func startReceiver(t *testing.T, c *control.Conn, server *fakeHandoverServer) {
	p := &process{log: slog.New(slog.DiscardHandler)}
	go p.runReceive(c, server)
}

// Connections beyond the descriptor limit of one message need several. Each follows the
// reply to the previous one, and all connections arrive once and in order.
func TestConnectionsMoveInBatches(t *testing.T) {
	from, to := &fakeHandoverServer{}, &fakeHandoverServer{}
	a, b := connPair(t)
	const n = 2*control.MaxFDs + 7
	before := countFiles(t)
	newSender(t, from, a, n)
	startReceiver(t, b, to)
	until(t, "all have moved", to.is(func() bool { return len(to.imported) == n }))
	until(t, "all are reported as transferred", from.is(func() bool { return from.transferred == n }))
	if !slices.IsSorted(to.imported) || len(from.reclaimed) > 0 {
		t.Errorf("got %v, back %v", to.imported, from.reclaimed)
	}
	until(t, "no descriptor is left", func() bool { return countFiles(t) <= before })
}

// The sender keeps the connections that the receiver rejects, for example because it does
// not know their version. The others move.
func TestRejectedConnectionsOfABatchStay(t *testing.T) {
	from, to := &fakeHandoverServer{}, &fakeHandoverServer{reject: func(h proxy.Handover) error {
		if h.Requests%3 == 0 {
			return errors.New("a connection of version 2")
		}
		return nil
	}}
	a, b := connPair(t)
	newSender(t, from, a, 300)
	startReceiver(t, b, to)
	until(t, "the rejected connections are back", from.is(func() bool { return len(from.reclaimed) == 100 && from.transferred == 200 }))
	until(t, "the rest has moved", to.is(func() bool { return len(to.imported) == 200 }))
	for _, n := range to.imported {
		if n%3 == 0 {
			t.Errorf("connection %d was refused and moved", n)
		}
	}
}

// A receiver that never replies may have accepted the batch. The sender closes its
// duplicates, because two processes on one connection are worse, and keeps the rest.
func TestAMissingReplyCostsOneBatchOnly(t *testing.T) {
	replyTimeout = 200 * time.Millisecond
	t.Cleanup(func() { replyTimeout = defaultReplyTimeout })
	from := &fakeHandoverServer{}
	a, b := connPair(t)
	const n = control.MaxFDs + 20
	newSender(t, from, a, n)
	until(t, "the connections that were not sent", from.is(func() bool { return from.over && len(from.reclaimed) == 20 }))
	if from.do(func() {}); from.transferred != control.MaxFDs {
		t.Errorf("%d connections were released, want the %d of the batch", from.transferred, control.MaxFDs)
	}
	m, err := b.Receive()
	if err != nil {
		t.Fatal(err)
	}
	control.CloseAll(m.Fds)
}

// A receiver that exits without a reply has not touched the connections, so another one
// gets them, or a part of them.
func TestABatchMovesToAnotherWorkerIfTheFirstOneDies(t *testing.T) {
	from, to := &fakeHandoverServer{}, &fakeHandoverServer{}
	a, b := connPair(t)
	g := newSender(t, from, a, 40)
	m, err := b.Receive()
	if err != nil {
		t.Fatal(err)
	}
	control.CloseAll(m.Fds)
	c, d := connPair(t)
	if !g.addSpare(c) {
		t.Fatal("the sender has ended")
	}
	startReceiver(t, d, to)
	b.Close()
	until(t, "another worker has the connections", to.is(func() bool { return len(to.imported) == 40 }))
	if from.do(func() {}); len(from.reclaimed) > 0 {
		t.Errorf("reclaimed are %v", from.reclaimed)
	}
}

// Without any receiver, all connections stay.
func TestConnectionsStayWithoutAReceiver(t *testing.T) {
	from := &fakeHandoverServer{}
	a, b := connPair(t)
	newSender(t, from, a, 40)
	b.Close()
	until(t, "all are back", from.is(func() bool { return from.over && len(from.reclaimed) == 40 && from.transferred == 0 }))
}

// The supervisor may connect another worker while the handover to a dead one ends.
func TestTheEndOfAHandoverDoesNotEndTheNextOne(t *testing.T) {
	from := &fakeHandoverServer{}
	a, _ := connPair(t)
	g := newSender(t, from, a, 0)
	g.process.sender = &connSender{process: g.process, server: from}
	if g.stop(); from.over {
		t.Error("the connections stay in the old worker, although another one accepts them")
	}
}

// until waits for a state of real processes, which a fake clock cannot control.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	if !poll.Until(30*time.Second, 10*time.Millisecond, ok) {
		t.Fatalf("not within 30 s: %s", what)
	}
}

func countFiles(t *testing.T) int {
	t.Helper()
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}
