package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// load runs all clients. Each verifies its responses, and connects again when its connection
// ends.
type load struct {
	stop   chan struct{}
	once   sync.Once
	work   sync.WaitGroup
	kinds  []*tally
	shared []*shared
	host   *l4test.Namespace // where the clients run; nil means this process's namespace

	mu       sync.Mutex // guards the fields below
	kills    []kill
	killed   map[uint16]time.Time // client ports, with the time at which their worker or node died
	drained  map[uint16]time.Time // client ports, with the last time at which a stopping node had them
	absences []absence
}

// absence is the time in which a node reboots or replaces its supervisor. Other nodes may take its new connections meanwhile.
type absence struct {
	from, to time.Time // to is zero until the node is back
}

func (a absence) covers(at time.Time) bool {
	return at.After(a.from) && (a.to.IsZero() || at.Before(a.to))
}

// kill is the death of a worker, or of all workers of a node.
type kill struct {
	at   time.Time
	node string // the address from which it connects to backends
}

// tally counts one kind of clients.
type tally struct {
	name                                 string
	moves                                bool        // an upgrade must not close its connections
	endless                              bool        // its connections have no requests between which a stopping node could close them
	explained                            func() bool // reports whether a request may fail now, though not get a wrong response; nil: never
	clients                              int64
	here                                 atomic.Int64 // connections that were made once
	sent, failed, excused, wrong, closed atomic.Int64

	mu    sync.Mutex // guards first
	first []error
}

// failures receives every failure.
var failures io.Writer = io.Discard

// keptErrors is the number of errors per kind in the report.
const keptErrors = 5

func newLoad() *load {
	return &load{stop: make(chan struct{}), killed: map[uint16]time.Time{}, drained: map[uint16]time.Time{}}
}

// client runs a client on the host of the load.
func (l *load) client(run func()) {
	l.work.Go(func() {
		if l.host == nil {
			run()
		} else if err := l.host.Do(func() error { run(); return nil }); err != nil {
			panic(err)
		}
	})
}

// shares of the rate.
const (
	sharePlain, shareTLS, shareH2, shareH3, shareTunnel, shareTCP = 0.45, 0.1, 0.2, 0.05, 0.1, 0.1
)

func (l *load) start(at ports, p plan) {
	pace := func(n int, share float64) time.Duration {
		return time.Duration(float64(max(n, 1)) / (share * p.rate) * float64(time.Second))
	}
	web, tls, raw := address(at.web), address(at.tls), address(at.raw)
	l.clients(tallyOf("keep-alive", true), p.plain, pace(p.plain, sharePlain), dialer{web, nil}, (*talk).ask)
	l.clients(tallyOf("tls", true), p.tls, pace(p.tls, shareTLS), dialer{tls, secured("http/1.1", nil)}, (*talk).ask)
	l.clients(tallyOf("websocket", true), p.tunnels, pace(p.tunnels, shareTunnel), dialer{web, upgraded}, (*talk).echo)
	if at.raw > 0 {
		l.clients(tallyOf("tcp", true), p.tcp, pace(p.tcp, shareTCP), dialer{raw, nil}, (*talk).echo)
	}
	l.http2(tallyOf("http2", true), p.h2, p.streams, pace(p.h2*p.streams, shareH2), dialer{tls, secured("h2", nil)}, askH2)
	if at.quic > 0 {
		l.http3(tallyOf("http3", false), p.h3, math.MaxInt, pace(p.h3, shareH3), netip.MustParseAddrPort(address(at.quic)))
	}
}

func address(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func tallyOf(name string, moves bool) *tally { return &tally{name: name, moves: moves} }

func (l *load) add(t *tally, clients int) *tally {
	t.clients = int64(clients)
	l.kinds = append(l.kinds, t)
	return t
}

// await returns when every client has been connected once.
func (l *load) await() error {
	incomplete := func(t *tally) bool { return t.here.Load() < t.clients }
	if poll.Until(settleTime, 10*time.Millisecond, func() bool { return !slices.ContainsFunc(l.kinds, incomplete) }) {
		return nil
	}
	l.end()
	l.report(os.Stdout, settleTime)
	return errors.New("not all clients are connected")
}

// took records the client ports of a worker that is about to be killed.
func (l *load) took(held map[uint16]bool) { l.tookAt("127.0.0.1", held) }

func (l *load) tookAt(node string, held map[uint16]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kills = append(l.kills, kill{time.Now(), node})
	for port := range held {
		l.killed[port] = time.Now()
	}
}

// drains records the client ports of a node that is stopping.
func (l *load) drains(held map[uint16]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for port := range held {
		l.drained[port] = time.Now()
	}
}

// returnTime bounds the time from the status "serving" of a node until all others steer its rows to it.
const returnTime = 5 * time.Second

// noteAbsence records that a node is absent until back is called.
func (l *load) noteAbsence() (back func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := len(l.absences)
	l.absences = append(l.absences, absence{from: time.Now()})
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.absences[i].to = time.Now().Add(returnTime)
	}
}

// line is a client's connection in the accounts.
type line struct {
	port   uint16
	opened time.Time // before the SYN
}

func lineOf(c net.Conn, opened time.Time) line {
	return line{uint16(c.LocalAddr().(*net.TCPAddr).Port), opened}
}

// excuses reports whether the end of a connection follows from the end of its worker. A node that stops in order
// must not fail a request. A connection that began in the absence of a node may end after a complete response:
// lbd asks its client to reconnect, so that the node gets its load back (docs/concepts/packets.md).
func (l *load) excuses(t *tally, n line, err error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	orderly := t.endless || errors.Is(err, errLast) || errors.Is(err, errLeft)
	rebalanced := t.moves && errors.Is(err, errLast) && slices.ContainsFunc(l.absences, func(a absence) bool { return a.covers(n.opened) })
	return n.opened.Before(l.killed[n.port]) || orderly && n.opened.Before(l.drained[n.port]) || rebalanced
}

var (
	errLast = errors.New("connection: close") // in a complete response
	errLeft = errors.New("closed while idle")
	errDone = errors.New("done") // closed by the client
)

// ended counts the end of a connection or request by its reason.
func (l *load) ended(t *tally, n line, err error) {
	switch {
	case errors.Is(err, rig.ErrWrong):
		t.wrong.Add(1)
	case l.excuses(t, n, err), t.explained != nil && t.explained():
		t.excused.Add(1)
		return
	case errors.Is(err, errLast), errors.Is(err, errLeft):
		t.closed.Add(1)
		if !t.moves {
			return
		}
	default:
		t.failed.Add(1)
	}
	err = fmt.Errorf("%s: port %d, open for %v: %w",
		time.Now().Format("15:04:05.000"), n.port, time.Since(n.opened).Round(time.Millisecond), err)
	fmt.Fprintln(failures, t.name, err)
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.first) < keptErrors {
		t.first = append(t.first, err)
	}
}

// over waits for about the given time, and reports whether the load has ended.
func (l *load) over(about time.Duration) bool {
	select {
	case <-l.stop:
		return true
	case <-time.After(around(about)):
		return false
	}
}

func around(d time.Duration) time.Duration { return time.Duration(rand.Int64N(2*int64(d) + 1)) }

func (l *load) end() {
	l.once.Do(func() { close(l.stop) })
	l.work.Wait()
	for _, s := range l.shared {
		if s.conn != nil {
			s.conn.Close()
		}
	}
}

// total is the sum over all kinds.
type total struct{ sent, failed, wrong, closed, excused int64 }

func (l *load) sum() total { return l.sumOf("") }

// sumOf adds the kinds whose names begin with prefix.
func (l *load) sumOf(prefix string) (s total) {
	for _, t := range l.kinds {
		if !strings.HasPrefix(t.name, prefix) {
			continue
		}
		s.sent += t.sent.Load()
		s.failed += t.failed.Load()
		s.wrong += t.wrong.Load()
		s.closed += t.closed.Load()
		s.excused += t.excused.Load()
	}
	return s
}

// report prints the result, and returns whether only permitted failures occurred.
func (l *load) report(w io.Writer, took time.Duration) bool {
	ok := true
	fmt.Fprintf(w, "\n%-16s %8s %9s %7s %6s %13s %14s  (%s)\n",
		"clients", "number", "sent", "failed", "wrong", "closed by it", "explained", took.Round(time.Second))
	for _, t := range l.kinds {
		fmt.Fprintf(w, "%-16s %8d %9d %7d %6d %13d %14d\n",
			t.name, t.clients, t.sent.Load(), t.failed.Load(), t.wrong.Load(), t.closed.Load(), t.excused.Load())
		for _, err := range t.first {
			fmt.Fprintf(w, "  %v\n", err)
		}
		wasClosed := t.moves && t.closed.Load() > 0
		if wasClosed {
			fmt.Fprintln(w, "  the proxy must not close these connections")
		}
		ok = ok && t.failed.Load() == 0 && t.wrong.Load() == 0 && !wasClosed
	}
	s := l.sum()
	fmt.Fprintf(w, "requests sent %d, failed %d, wrong %d, connections closed %d, explained %d\n",
		s.sent, s.failed, s.wrong, s.closed, s.excused)
	return ok
}
