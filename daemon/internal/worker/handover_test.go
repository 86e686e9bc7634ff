package worker

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// fakeHandoverServer is a handoverServer that records the numbers of its connections.
type fakeHandoverServer struct {
	mu                sync.Mutex
	reject            func(number uint32) bool
	waiting           []*proxy.Handover // for a receiver
	imported          []uint32
	rejected          []uint32
	transferred, lost int
	cancelled         int
	over              bool // EndExport was called
	reads             proxy.Formats
}

func numberOf(h *proxy.Handover) uint32 { return h.Clients[0].H1.Requests }

func (h *fakeHandoverServer) Export(reads proxy.Formats, give func(*proxy.Handover)) {
	var all []*proxy.Handover
	h.do(func() {
		h.over = false
		if reads != 0 {
			all, h.waiting, h.reads = h.waiting, nil, reads
		}
	})
	for _, c := range all {
		give(c)
	}
}

func (h *fakeHandoverServer) EndExport()             { h.do(func() { h.over = true }) }
func (h *fakeHandoverServer) Cancel(*proxy.Handover) { h.do(func() { h.cancelled++ }) }

func (h *fakeHandoverServer) Transferred(_ *proxy.Handover, confirmed bool) {
	h.do(func() {
		if confirmed {
			h.transferred++
		} else {
			h.lost++
		}
	})
}

func (h *fakeHandoverServer) Reclaim(c *proxy.Handover, rejected bool) {
	h.do(func() {
		if rejected {
			h.rejected = append(h.rejected, numberOf(c))
			c.Close()
		} else {
			h.waiting = append(h.waiting, c)
		}
	})
}

func (h *fakeHandoverServer) Reserve(c *proxy.Handover) error {
	if h.reject != nil && h.reject(numberOf(c)) {
		return errors.New("no such listener")
	}
	return nil
}

func (h *fakeHandoverServer) Import(c *proxy.Handover) {
	h.do(func() { h.imported = append(h.imported, numberOf(c)) })
	c.Close()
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

// newGroup returns a group of idle connections with the same number.
func newGroup(t *testing.T, number, sockets int) *proxy.Handover {
	t.Helper()
	var fds []int
	for range sockets {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		fds = append(fds, fd)
	}
	clients := strings.Join(slices.Repeat([]string{fmt.Sprintf(`{"h1":{"requests":%d}}`, number)}, sockets), ",")
	h, _, err := proxy.DecodeHandover(fmt.Appendf(nil, `{"version":1,"kind":"group","sockets":%d,"group":{"clients":[%s]}}`,
		sockets, clients), fds)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// newSender starts to send n groups, each with a number of sockets.
func newSender(t *testing.T, line *control.Conn, n, sockets int) (*process, *fakeHandoverServer) {
	t.Helper()
	p, server := &process{log: slog.New(slog.DiscardHandler)}, new(fakeHandoverServer)
	for i := range n {
		server.waiting = append(server.waiting, newGroup(t, i, sockets))
	}
	p.sendTo(server, line)
	return p, server
}

func startReceiver(c pair, server *fakeHandoverServer) {
	go new(process).runReceive(c, server)
}

// greet replies to the first batch, and returns the next one.
func greet(t *testing.T, c *control.Conn, reads []string) control.Message {
	t.Helper()
	_, err := c.Receive()
	if err == nil {
		err = c.Send(control.Message{ID: 1}, batchReply{Reads: reads}, nil)
	}
	m, next := receiveBatch(c)
	if err := errors.Join(err, next); err != nil {
		t.Fatal(err)
	}
	control.CloseAll(m.Fds)
	return m
}

func TestGroupsWithMoreSocketsThanAMessageMoveOnceAndInOrder(t *testing.T) {
	to := &fakeHandoverServer{}
	a, b := connPair(t)
	before := countFiles(t)
	_, from := newSender(t, a, 3, control.MaxFDs+7)
	startReceiver(b, to)
	until(t, "all have moved", to.is(func() bool { return slices.Equal(to.imported, []uint32{0, 1, 2}) }))
	until(t, "all are reported as transferred", from.is(func() bool { return from.transferred == 3 }))
	until(t, "no descriptor is left", func() bool { return countFiles(t) <= before })
}

func TestRejectedConnectionsOfABatchStay(t *testing.T) {
	to := &fakeHandoverServer{reject: func(n uint32) bool { return n%3 == 0 }}
	a, b := connPair(t)
	_, from := newSender(t, a, 300, 1)
	startReceiver(b, to)
	until(t, "the rejected connections are back", from.is(func() bool { return len(from.rejected) == 100 && from.transferred == 200 }))
	until(t, "the rest has moved", to.is(func() bool { return len(to.imported) == 200 }))
	if slices.ContainsFunc(to.imported, to.reject) {
		t.Errorf("a rejected connection has moved: %v", to.imported)
	}
}

func TestAGroupThatExceedsAMessageStaysAlone(t *testing.T) {
	a, b := connPair(t)
	from, to := &fakeHandoverServer{
		waiting: []*proxy.Handover{newGroup(t, 0, 1), newGroup(t, 1, 1), newGroup(t, 2, 1)},
	}, new(fakeHandoverServer)
	from.waiting[1].Clients[0].H1.Unread = make([]byte, 48<<20) // 64 MiB in base64
	(&process{log: slog.New(slog.DiscardHandler)}).sendTo(from, a)
	startReceiver(b, to)
	until(t, "the others have moved", to.is(func() bool { return slices.Equal(to.imported, []uint32{0, 2}) }))
	until(t, "the large group is back", from.is(func() bool { return slices.Equal(from.rejected, []uint32{1}) }))
}

// A receiver that never replies may have accepted the batch.
func TestASenderGivesUpABatchWithoutAReply(t *testing.T) {
	a, b := connPair(t)
	h, from := newGroup(t, 0, 1), new(fakeHandoverServer)
	g := &connSender{server: from, queue: []*proxy.Handover{h}}
	all, text := g.nextBatch(proxy.SupportedFormats)
	if err := g.send(a, all, text, time.Millisecond); !errors.Is(err, errInDoubt) || from.lost != 1 || len(from.waiting) > 0 {
		t.Errorf("got %v, %d lost, %d back", err, from.lost, len(from.waiting))
	}
	a.Close()
	to := new(fakeHandoverServer)
	new(process).runReceive(b, to) // it was stalled until now
	if len(to.imported) != 1 {
		t.Error("neither worker has the connection")
	}
}

// mutePair fails to send replies, although its peer lives.
type mutePair struct{ pair }

func (mutePair) Send(control.Message, any, []int) error { return unix.ENOBUFS }

// The sender takes the end of the pair for a rejection, so the receiver must not serve the batch.
func TestAConnectionHasOneHolderAfterAFailedReply(t *testing.T) {
	a, b := connPair(t)
	from, to := new(fakeHandoverServer), new(fakeHandoverServer)
	g := &connSender{server: from, queue: []*proxy.Handover{newGroup(t, 0, 1)}}
	all, text := g.nextBatch(proxy.SupportedFormats)
	startReceiver(mutePair{b}, to)
	err := g.send(a, all, text, time.Minute)
	to.do(func() {})
	if len(from.waiting) != 1 || len(to.imported) != 0 || to.cancelled != 1 {
		t.Errorf("the sender has %d connections, the receiver %d: %v", len(from.waiting), len(to.imported), err)
	}
}

// A receiver that exits without a reply has not touched the connections.
func TestABatchMovesToAnotherWorkerIfTheFirstOneDies(t *testing.T) {
	testenv.SkipIfShort(t)
	a, b := connPair(t)
	p, from := newSender(t, a, 40, 1)
	greet(t, b, proxy.SupportedFormats.Names())
	b.Close()
	until(t, "the handover has ended", from.is(func() bool { return from.over && len(from.waiting) == 40 }))
	c, d := connPair(t)
	to := new(fakeHandoverServer)
	p.sendTo(from, c)
	startReceiver(d, to)
	until(t, "another worker has the connections", to.is(func() bool { return len(to.imported) == 40 }))
}

// drainingServer records whether an export was announced when its drain began.
type drainingServer struct {
	oneClient
	*fakeHandoverServer
	announced, spared bool
}

func (s *drainingServer) Export(reads proxy.Formats, give func(*proxy.Handover)) {
	s.do(func() { s.announced = true })
	s.fakeHandoverServer.Export(reads, give)
}

func (s *drainingServer) Drain(_, _ time.Time) { s.do(func() { s.spared = s.announced }) }

// If the new worker dies before the supervisor has paired it, the old worker is drained without a receiver.
func TestADrainSparesClientsIfAReceiverIsStillToCome(t *testing.T) {
	for name, c := range map[string]struct {
		request control.DrainRequest
		spared  bool
	}{
		"upgrade":  {control.DrainRequest{Milliseconds: 60000, Linger: 60000}, true},
		"shutdown": {control.DrainRequest{Milliseconds: 60000}, false},
		"short":    {control.DrainRequest{Milliseconds: 4000, Linger: 60000}, false},
	} {
		from := &drainingServer{oneClient: oneClient{gone: make(chan struct{})}, fakeHandoverServer: new(fakeHandoverServer)}
		from.waiting = append(from.waiting, newGroup(t, 7, 1))
		p := &process{server: from, log: slog.New(slog.DiscardHandler), exit: make(chan int, 1), sockets: newSocketSet()}
		if err := p.drainOn(c.request); err != nil {
			t.Fatal(err)
		}
		if from.spared != c.spared {
			t.Errorf("%s: the drain spares the clients: %v, want %v", name, from.spared, c.spared)
		}
		a, b := connPair(t)
		to := new(fakeHandoverServer)
		p.sendTo(from, a)
		startReceiver(b, to)
		until(t, "the late receiver has the connection", to.is(func() bool { return slices.Equal(to.imported, []uint32{7}) }))
		close(from.gone)
	}
}

func TestANewerReceiverReplacesTheCurrentOne(t *testing.T) {
	a, b := connPair(t)
	first, second := new(fakeHandoverServer), new(fakeHandoverServer)
	p, from := newSender(t, a, 1, 1)
	startReceiver(b, first)
	until(t, "the first has moved", from.is(func() bool { return from.transferred == 1 }))
	from.Reclaim(newGroup(t, 7, 1), false)
	c, d := connPair(t)
	p.sendTo(from, c)
	startReceiver(d, second)
	until(t, "the second has moved", second.is(func() bool { return slices.Equal(second.imported, []uint32{7}) }))
}

func TestAReceiverWithoutACommonFormatGetsNoConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	a, b := connPair(t)
	_, server := newSender(t, a, 1, 1)
	if _, err := b.Receive(); err != nil {
		t.Fatal(err)
	}
	if err := b.Send(control.Message{ID: 1}, batchReply{Reads: []string{"group/99"}}, nil); err != nil {
		t.Fatal(err)
	}
	until(t, "the export has ended", server.is(func() bool { return server.over && len(server.waiting) == 1 }))
}

// until waits for a state of real processes, which a fake clock cannot control.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	const patience = 3 * time.Minute // with -race, encoding the largest group takes 8 s of CPU time
	if !poll.Until(patience, 10*time.Millisecond, ok) {
		t.Fatalf("not within %v: %s", patience, what)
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
