package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// secureHTTP3 makes the site's listener one of HTTPS with HTTP/3.
func (s *site) secureHTTP3() {
	s.t.Helper()
	s.secure()
	text, err := os.ReadFile(s.file())
	if err != nil {
		s.t.Fatal(err)
	}
	text = []byte(strings.Replace(string(text), "protocol: https,", "protocol: https, http3: true,", 1))
	if err := os.WriteFile(s.file(), text, 0o644); err != nil {
		s.t.Fatal(err)
	}
}

// clientH3 sends requests over one HTTP/3 connection until lbd ends it by GOAWAY, then over the next.
type clientH3 struct {
	transport *http3.Transport
	dials     atomic.Int64
	requests  atomic.Int64 // counts the requests that loadH3 has finished

	mu     sync.Mutex
	socket *quictest.Socket // the latest connection's socket
}

func (s *site) newClientH3() *clientH3 {
	c := &clientH3{}
	c.transport = &http3.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true, ServerName: "a.example"},
		Dial: func(ctx context.Context, _ string, config *tls.Config, q *quic.Config) (*quic.Conn, error) {
			socket, err := quictest.Listen()
			if err != nil {
				return nil, err
			}
			c.dials.Add(1)
			s.t.Cleanup(func() { socket.Close() })
			// A client that only waits for a response must send something from its new port.
			q = q.Clone()
			q.KeepAlivePeriod, q.HandshakeIdleTimeout = time.Second, 30*time.Second
			conn, err := quic.Dial(ctx, socket, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: s.port}, config, q)
			if err == nil { // QUIC allows no other port before the end of the handshake
				c.mu.Lock()
				c.socket = socket
				c.mu.Unlock()
			}
			return conn, err
		},
	}
	s.t.Cleanup(func() { c.transport.Close() })
	return c
}

func (c *clientH3) move() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.socket.Move()
}

func (c *clientH3) get() error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://a.example/", nil)
	if err != nil {
		return err
	}
	res, err := c.transport.RoundTrip(r)
	if e, ok := errors.AsType[*http3.Error](err); ok && !e.Remote && e.ErrorCode == http3.ErrCodeNoError {
		res, err = c.transport.RoundTrip(r) // after GOAWAY, the client itself may close a connection too early
	}
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if body, err := io.ReadAll(res.Body); err != nil || res.StatusCode != http.StatusOK || !strings.HasPrefix(string(body), "backend") {
		return fmt.Errorf("%s: %q, %w", res.Status, body, err)
	}
	return nil
}

// loadH3 sends requests over several connections.
type loadH3 struct {
	clients []*clientH3
	stop    chan struct{}
	work    sync.WaitGroup
	sent    atomic.Int64
	mu      sync.Mutex
	errs    []error
}

func (s *site) loadH3(clients int) *loadH3 {
	l := &loadH3{stop: make(chan struct{})}
	for range clients {
		c := s.newClientH3()
		if err := c.get(); err != nil {
			s.t.Fatal(err)
		}
		l.clients = append(l.clients, c)
		l.work.Go(func() { l.run(c) })
	}
	return l
}

func (l *loadH3) run(c *clientH3) {
	for {
		select {
		case <-l.stop:
			return
		case <-time.After(testenv.Amount(20*time.Millisecond, 100*time.Millisecond)):
		}
		l.sent.Add(1)
		if err := c.get(); err != nil {
			l.mu.Lock()
			l.errs = append(l.errs, err)
			l.mu.Unlock()
		}
		c.requests.Add(1)
	}
}

// move changes the ports of all clients, and returns when each had a response after that.
func (l *loadH3) move(s *site) {
	s.t.Helper()
	for _, c := range l.clients {
		if err := c.move(); err != nil {
			s.t.Fatal(err)
		}
	}
	l.awaitRequests(s)
}

// awaitRequests returns when each client has begun and ended another request.
func (l *loadH3) awaitRequests(s *site) {
	s.t.Helper()
	before := map[*clientH3]int64{}
	for _, c := range l.clients {
		before[c] = c.requests.Load()
	}
	s.until("all clients continue", func() bool {
		return !slices.ContainsFunc(l.clients, func(c *clientH3) bool { return c.requests.Load() < before[c]+2 })
	})
}

func (l *loadH3) dials() (n int64) {
	for _, c := range l.clients {
		n += c.dials.Load()
	}
	return n
}

func (l *loadH3) end() error {
	close(l.stop)
	l.work.Wait()
	return errors.Join(l.errs...)
}

// withAndWithoutBPF runs a test with packets that the kernel steers, and that the workers forward.
func withAndWithoutBPF(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	for name, forwards := range map[string]bool{"steered": false, "forwarded": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if !forwards {
				testenv.Need(t, testenv.BPF)
			}
			s := newSite(t)
			if forwards && testenv.Has(testenv.BPF) {
				testenv.NeedPrograms(t, "setpriv")
				s.enter = []string{"setpriv", "--bounding-set=-bpf,-sys_admin", "--inh-caps=-bpf,-sys_admin"}
			}
			s.secureHTTP3()
			test(t, s)
			if forwards && !strings.Contains(s.out.String(), "workers forward HTTP/3 packets") {
				t.Error("lbd has loaded its program")
			}
		})
	}
}

func TestHTTP3RequestsSurviveUpgradesAndOtherPorts(t *testing.T) {
	testenv.SkipIfShort(t)
	withAndWithoutBPF(t, testUpgradesH3)
}

func testUpgradesH3(t *testing.T, s *site) {
	c := s.start()
	l := s.loadH3(10)
	l.move(s)
	if n := l.dials(); n != 10 {
		t.Errorf("10 clients opened %d connections before the first upgrade", n)
	}
	var old []int
	now := s.pids()
	for i := range testenv.Amount(2, 1) {
		old = append(old, now...)
		c.Process.Signal(syscall.SIGUSR2)
		s.until("another worker set serves", func() bool {
			now = s.pids()
			return len(now) >= 2 && !slices.Contains(old, now[0]) && !slices.Contains(old, now[1])
		})
		l.move(s)
		s.until("the upgrade is complete", func() bool { return strings.Count(s.out.String(), "msg=node.supervisor") > i })
	}
	s.until("old worker sets are gone", func() bool { // the status may omit them earlier
		return !slices.ContainsFunc(old, func(pid int) bool { return syscall.Kill(pid, 0) == nil })
	})
	l.awaitRequests(s)
	before := l.dials()
	s.killSupervisors()
	l.move(s)
	s.start()
	l.move(s)
	if n := l.dials() - before; n != 0 {
		t.Errorf("a restart of the supervisor ended %d connections", n)
	}
	if err := l.end(); err != nil {
		t.Error(err)
	}
	t.Logf("%d requests over %d connections", l.sent.Load(), l.dials())
}

func TestClientsOfACrashedWorkerGetAReset(t *testing.T) {
	testenv.SkipIfShort(t)
	withAndWithoutBPF(t, testCrashH3)
}

func testCrashH3(t *testing.T, s *site) {
	s.start()
	var clients []*clientH3
	for range 30 { // so many that both workers get some
		c := s.newClientH3()
		if err := c.get(); err != nil {
			t.Fatal(err)
		}
		clients = append(clients, c)
	}
	if err := syscall.Kill(s.pids()[0], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	resets := 0
	for _, c := range clients {
		err := c.get()
		var reset *quic.StatelessResetError
		switch {
		case errors.As(err, &reset):
			resets++
			err = c.get()
		case err == nil && c.dials.Load() > 1: // the transport repeated the request
			resets++
		}
		if err != nil {
			t.Error(err)
		}
	}
	if resets == 0 || resets == len(clients) {
		t.Errorf("%d of %d clients lost their connection with one of two workers", resets, len(clients))
	}
}

// The seed also changes when a node joins a cluster whose key was rotated.
func TestWorkersIssueOtherConnectionIDsAfterTheSeedChanged(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.secureHTTP3()
	supervisor := s.start()
	c := s.newClientH3()
	named := func() bool {
		if c.get() != nil {
			return false
		}
		e, err := admin.Dial(s.socket()).Explain(t.Context(), admin.ExplainRequest{QUICID: c.socket.ID()})
		return err == nil && e.QUIC != nil
	}
	s.until("the ID names this node", named)
	if err := os.Remove(filepath.Join(s.dir, "data", "seed.json")); err != nil {
		t.Fatal(err)
	}
	s.restart(supervisor)
	s.until("the ID names this node again", named)
}
