package proxy

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// wantRejection checks that the next connection gets a 503 with the reason, and that
// another one is served after keep has closed.
func wantRejection(t *testing.T, l *lab, keep *peer, reason lb.Reason) {
	t.Helper()
	if got := l.dial().readAll(); !strings.HasPrefix(got, "HTTP/1.1 503 ") || !strings.HasSuffix(got, ": "+string(reason)+"\n") {
		t.Errorf("got %q", got)
	}
	keep.get("/").want(t, "200", "ok")
	keep.Close()
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.server.Connections.Load() <= 0 }) {
		t.Fatal("the connection is still counted")
	}
	l.dial().get("/").want(t, "200", "ok")
}

func TestConnectionsOverALimitAreRejected(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		limits, listener string
		reason           lb.Reason
	}{
		"process":  {"connections: 1", "", lb.ConnectionLimit},
		"listener": {"connections: 100", "connections: 1", lb.ConnectionLimit},
		"client":   {"per_client: 1", "", lb.ClientLimit},
	} {
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, respondWith(ok))
			doc := strings.Replace(bounded(c.limits, "", o.addr), `web: { `, `web: { `+strings.TrimPrefix(c.listener+", ", ", "), 1)
			l := startLab(t, labOptions{}, doc)
			k := l.dial()
			k.get("/").want(t, "200", "ok")
			wantRejection(t, l, k, c.reason)
			if got := l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", string(c.reason)); got != 1 {
				t.Errorf("counted %v, want 1", got)
			}
		})
	}
}

func TestLastDescriptorsAreReservedForBackends(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, bounded("connections: 100", "", o.addr))
	here := l.dial()
	here.get("/").want(t, "200", "ok")
	all := l.proxy.server.BackendDescriptor.Swap(1) // as if all lower descriptors were in use
	if got := l.dial().readAll(); !strings.HasPrefix(got, "HTTP/1.1 503 ") || !strings.HasSuffix(got, ": no_descriptors\n") {
		t.Errorf("got %q", got)
	}
	here.get("/").want(t, "200", "ok")
	l.proxy.server.BackendDescriptor.Store(all)
	l.dial().get("/").want(t, "200", "ok")
	if n := server.BackendDescriptor(); n < 1 || n != all {
		t.Errorf("clients get descriptors below %d, and %d", n, all)
	}
}

// count returns the value of a metric.
func (p *Proxy) count(name string, labels ...string) float64 {
	for _, s := range p.Stats().Samples {
		if string(s.Name) == name && strings.Join(s.Labels, " ") == strings.Join(labels, " ") {
			return s.Value
		}
	}
	return -1
}

func TestTrustedNetworksHaveNoClientLimit(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, "trusted: [127.0.0.0/8]\n"+bounded("per_client: 1", "", o.addr))
	for range 3 {
		l.dial().get("/").want(t, "200", "ok")
	}
}

func TestClientLimitCountsTheAddressOfThePROXYHeader(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	doc := strings.Replace(bounded("per_client: 1", "", o.addr), `web: { `, `web: { proxy_protocol: { from: [127.0.0.0/8] }, `, 1)
	l := startLab(t, labOptions{}, doc)
	const from = "PROXY TCP4 192.0.2.%s 192.0.2.9 1000 80\r\n"
	hello := func(host string) *peer { return l.dial().send(strings.Replace(from, "%s", host, 1)) }
	a, b := hello("1"), hello("2")
	a.get("/").want(t, "200", "ok")
	b.get("/").want(t, "200", "ok")
	if got := hello("1").send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").readAll(); !strings.HasPrefix(got, "HTTP/1.1 503") {
		t.Errorf("got %q", got)
	}
	a.get("/").want(t, "200", "ok")
}

func TestTrustedProxiesInPROXYHeadersHaveNoLimit(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	doc := strings.Replace(bounded("per_client: 1", "", o.addr), `web: { `, `web: { proxy_protocol: { from: [127.0.0.0/8] }, `, 1)
	l := startLab(t, labOptions{}, "trusted: [192.0.2.0/24]\n"+doc)
	for range 3 {
		l.dial().send("PROXY TCP4 192.0.2.1 192.0.2.9 1000 80\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n").response().want(t, "200", "ok")
	}
}

// workersOfANode are two proxies that share their limits.
func workersOfANode(t *testing.T, document string) [2]*lab {
	t.Helper()
	memory, err := LimitsMemory(nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { memory.Close() })
	return [2]*lab{startLab(t, labOptions{limits: memory}, document), startLab(t, labOptions{limits: memory}, document)}
}

func TestLimitsOfConnectionsAreThoseOfTheNode(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	for name, document := range map[string]string{
		"connections": bounded("connections: 10", "", o.addr),
		"listener":    listening("connections: 10", pool(o.addr)),
		"client":      bounded("per_client: 10", "", o.addr),
	} {
		t.Run(name, func(t *testing.T) {
			workers := workersOfANode(t, document)
			var served atomic.Int32
			var all [80]*peer
			var done sync.WaitGroup
			for i := range all {
				all[i] = workers[i%2].dial()
				done.Go(func() {
					if strings.HasPrefix(all[i].get("/").status, "HTTP/1.1 200") {
						served.Add(1)
					}
				})
			}
			done.Wait()
			if served.Load() != 10 {
				t.Errorf("%d connections are served, want 10", served.Load())
			}
			for _, c := range all {
				c.Close()
			}
			workers[0].await(func() bool { return workers[0].proxy.Stats().Connections+workers[1].proxy.Stats().Connections == 0 })
			workers[1].dial().get("/").want(t, "200", "ok")
		})
	}
}

// A connection counts once in the limits of the node while it moves to another worker.
func TestAHandoverKeepsTheCountOfConnections(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	workers := workersOfANode(t, bounded("connections: 100, per_client: 3", "", o.addr))
	from, to := workers[0], workers[1]
	full := func(when string) {
		t.Helper()
		for _, w := range workers {
			if got := w.dial().readAll(); !strings.HasSuffix(got, ": client_limit\n") {
				t.Errorf("%s: a fourth connection got %q", when, got)
			}
		}
	}
	var all []*peer
	for range 3 {
		all = append(all, from.dial())
		all[len(all)-1].get("/").want(t, "200", "ok")
	}
	moving := make(chan *Handover, len(all))
	from.proxy.Export(SupportedFormats, func(h *Handover) { moving <- h })
	for range all {
		h := <-moving
		full("exported")
		got := overTheWire(t, h, SupportedFormats)
		if err := to.proxy.Reserve(got); err != nil {
			t.Fatal(err)
		}
		from.proxy.Transferred(h, true)
		full("transferred")
		to.proxy.Import(got)
	}
	for _, c := range all {
		c.get("/").want(t, "200", "ok")
	}
	full("imported")
	from.proxy.EndExport()
	from.proxy.engine.Limits.Close() // as at the end of the process
	full("alone")
	all[0].Close()
	to.await(func() bool { return to.proxy.Stats().Connections == 2 })
	to.dial().get("/").want(t, "200", "ok")
}

func TestShortMemoryEndsKeepAliveThenRejectsClients(t *testing.T) {
	testenv.SkipIfShort(t)
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, bounded("memory: 1TiB", "", o.addr))
	k, idle := l.dial(), l.dial()
	k.get("/").want(t, "200", "ok")
	idle.get("/").want(t, "200", "ok")
	l.proxy.engine.Memory.Limit.Store(l.proxy.engine.Memory.Used.Load()) // also for the watcher, which recomputes the level
	l.proxy.server.SetMemoryLevel(memlimit.High)
	r := k.get("/")
	r.want(t, "200", "ok")
	if got := field(r.head, "Connection"); got != "close" && l.proxy.engine.Memory.Level.Load() >= memlimit.High {
		t.Errorf("Connection: %q", got)
	}
	l.proxy.engine.Memory.Limit.Store(1) // exceeded by any use
	// When the level is reached, the watcher first tries to free memory. Only then does it reject all clients.
	client := netip.MustParseAddr("127.0.0.1")
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.engine.Memory.Rejects(client) }) {
		t.Fatal("the watcher never rejects the client")
	}
	if got := l.dial().readAll(); !strings.HasSuffix(got, ": memory_limit\n") {
		t.Errorf("got %q", got)
	}
	l.advance(keepAliveTimeout / 2)
	idle.wantClosed(t)
	l.proxy.engine.Memory.Limit.Store(1 << 40)
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.engine.Memory.Level.Load() <= memlimit.Normal }) {
		t.Fatal("the level is never left")
	}
	l.dial().get("/").want(t, "200", "ok")
}

func TestRequestsAboveTheMemoryLimitGetA503(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, bounded("memory: 1TiB", "", o.addr))
	k := l.dial()
	k.get("/").want(t, "200", "ok")
	l.proxy.engine.Memory.Limit.Store(1)
	l.proxy.engine.Memory.Level.Store(memlimit.Exceeded) // without closing the connections that are open
	k.get("/").want(t, "503", "503 Service Unavailable: memory_limit\n")
	k.wantClosed(t)
}

func TestRequestsWithoutABackendDescriptorGetA503(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	k := l.dial()
	l.awaitClients(1)
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	low := limit
	low.Cur = 3
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &low); err != nil {
		t.Skip(err)
	}
	r := k.get("/")
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	r.want(t, "503", "503 Service Unavailable: no_descriptors\n")
	k.get("/").want(t, "200", "ok")
}

// Clients without a descriptor wait in the accept queue, which costs the proxy nothing.
func TestClientsWaitForAFreeDescriptor(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	l.letTimeFlow() // the listener pauses before it tries again
	l.dial().get("/").want(t, "200", "ok")
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	c, err := net.Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	low := limit
	low.Cur = 3
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &low); err != nil {
		t.Skip(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	to, _ := netip.ParseAddrPort(l.addr)
	if err := unix.Connect(fd, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}); err != nil {
		t.Fatal(err)
	}
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.count("lbd_accept_pauses_total") >= 2 }) {
		t.Fatal("the listener does not rest")
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	io.WriteString(writer(fd), "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
	b := make([]byte, 1000)
	if n, err := unix.Read(fd, b); err != nil || !strings.HasPrefix(string(b[:max(0, n)]), "HTTP/1.1 200") {
		t.Errorf("got %q, %v", b[:max(0, n)], err)
	}
}

type writer int

func (w writer) Write(p []byte) (int, error) { return unix.Write(int(w), p) }

func TestADrainingListenerRejectsNewClientsAndClosesIdleOnes(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	k, slow := l.dial(), l.dial()
	k.get("/").want(t, "200", "ok")
	slow.get("/").want(t, "200", "ok")
	l.proxy.SetState(state.State{Listeners: map[string]bool{"web": false}})
	if got := l.dial().readAll(); !strings.HasPrefix(got, "HTTP/1.1 503 ") || !strings.HasSuffix(got, ": draining\n") {
		t.Errorf("got %q", got)
	}
	r := k.get("/")
	r.want(t, "200", "ok")
	if got := field(r.head, "Connection"); got != "close" {
		t.Errorf("Connection: %q", got)
	}
	k.wantClosed(t)
	slow.send("GET / HT") // no longer idle
	l.proxy.SetState(state.State{Listeners: map[string]bool{"web": true}})
	slow.wantClosed(t)
	l.proxy.SetState(state.State{})
	l.dial().get("/").want(t, "200", "ok")
}
