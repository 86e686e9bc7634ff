package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const (
	serverError = "HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n"
	emptyPOST   = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"
)

func (l *lab) member(i int) *engine.Backend {
	return l.proxy.engine.View.Load().ByName["app"].Members[i]
}

// twoWorkers starts two proxies that share the counts of a node.
func twoWorkers(t *testing.T, document string) [2]*lab {
	limits, err := quota.Create()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { limits.Close() })
	return [2]*lab{startLab(t, labOptions{limits: limits}, document), startLab(t, labOptions{limits: limits}, document)}
}

func TestTheWorkersOfANodeUseBackendsInTurn(t *testing.T) {
	t.Parallel()
	var addrs []string
	for _, name := range []string{"a", "b", "c"} {
		addrs = append(addrs, startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"+name)).addr)
	}
	workers, got := twoWorkers(t, pool(addrs...)), ""
	for _, w := range []int{0, 1, 1, 0, 1, 0} {
		got += workers[w].dial().get("/").body
	}
	if got != "abcabc" {
		t.Errorf("got %s", got)
	}
}

func TestConnectionsGoByTheCountsOfTheNode(t *testing.T) {
	t.Parallel()
	for first, document := range map[string]func(...string) string{"": tcpTo, upgradeToEcho: pool} {
		addrs := []string{startEchoServer(t), startEchoServer(t), startEchoServer(t)}
		workers := twoWorkers(t, document(addrs...))
		workers[0].proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: addrs[2]}: terms.Down}})
		for i := range 12 {
			if err := dialHandoverClient(t, workers[i/8].addr, first).echo(); err != nil {
				t.Fatal(err)
			}
		}
		if n := workers[1].member(2).Load.Active.Load(); n != 4 {
			t.Errorf("the empty backend got %d of 4 connections", n)
		}
	}
}

func TestLeastRequestGoesByTheCountsOfTheNode(t *testing.T) {
	t.Parallel()
	busy, asked, _ := startGatedOrigin(t)
	workers := twoWorkers(t, poolWith("balance: least_request", busy, startOrigin(t, respondWith(ok))))
	workers[0].dial().send(emptyPOST)
	<-asked
	for range 6 {
		workers[1].dial().get("/").want(t, "200", "ok")
	}
}

// Such a backend never has a tunnel, so it is always the one with the fewest.
func TestABackendThatRespondsToUpgradesWithAPageDoesNotAttractThem(t *testing.T) {
	t.Parallel()
	l, pages := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(ok)).addr, startEchoServer(t))), 0
	for range 20 {
		if strings.Contains(l.dial().send(upgradeToEcho).line(), "200") {
			pages++
		}
	}
	if pages != 10 {
		t.Errorf("it got %d of 20 upgrades", pages)
	}
}

func TestStreamsAndUploadsDoNotRepelRequests(t *testing.T) {
	t.Parallel()
	for _, long := range []string{"GET /events HTTP/1.1\r\nHost: a\r\n\r\n",
		"POST /upload HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n1"} {
		serve := func(c *peer) {
			head := c.request()
			for ; strings.HasPrefix(head, "GET / "); head = c.request() {
				c.send(ok)
			}
			if strings.Contains(head, "/events") {
				c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
			}
			c.readAll()
		}
		l := startLab(t, labOptions{}, pool(startOrigin(t, serve).addr, startOrigin(t, serve).addr))
		stream, busy := l.dial().send(long), l.member(0).Load
		if strings.Contains(long, "/events") {
			stream.line() // without the response, the next condition would also hold before the request begins to wait
		}
		l.await(func() bool { return busy.Active.Load() == 1 && busy.Stats.Waiting() == 0 })
		for range 10 {
			l.dial().get("/").want(t, "200", "ok")
		}
		l.proxy.Stats()
		if busy.Requests.Load() != 6 {
			t.Errorf("%.12s: its backend got %d of 11 requests", long, busy.Requests.Load())
		}
		stream.Conn.(*net.TCPConn).SetLinger(0)
		stream.Close()
		l.await(func() bool { return busy.Active.Load() == 0 })
	}
}

func TestEveryKindOfFailureEjectsByDefault(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	status := func(name, code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set(name, code)
			if name != "Grpc-Status" {
				w.(http.Flusher).Flush()
			}
		}
	}
	for name, bad := range map[string]http.HandlerFunc{
		"status":        func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) },
		"gRPC head":     status("Grpc-Status", "14"),
		"gRPC trailers": status(http.TrailerPrefix+"Grpc-Status", "13"),
		"reset":         func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"truncated":     func(w http.ResponseWriter, _ *http.Request) { w.(http.Flusher).Flush(); panic(http.ErrAbortHandler) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sick := startH2Origin(t, 10, bad).addr
			l := startLab(t, labOptions{}, poolH2("grpc", sick, startH2Origin(t, 10, status("Grpc-Status", "0")).addr))
			l.letTimeFlow() // a backend that has failed is tried again after a pause
			client := l.h2c()
			l.await(func() bool {
				if res, err := client.Post("http://"+l.addr, "application/grpc", nil); err == nil {
					io.Copy(io.Discard, res.Body)
					res.Body.Close()
				}
				return len(l.ejected()) > 0
			})
			if got := l.ejected(); len(got) != 1 || !strings.HasPrefix(got[0], sick) {
				t.Errorf("ejected: %v", got)
			}
		})
	}
}

func TestAClientDoesNotSeeAFailedTrial(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(serverError)).addr, startOrigin(t, respondWith(ok)).addr))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	c := l.dial()
	l.await(func() bool { c.get("/"); return l.member(0).Load.Stats.IsSuspended() })
	l.await(func() bool { c.get("/").want(t, "200", "ok"); return len(l.ejected()) == 1 })
}

func TestAFailedTrialRepeatsNoWrite(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(serverError)).addr, startOrigin(t, respondWith(ok)).addr))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	c, sent := l.dial(), uint64(0)
	l.await(func() bool {
		c.send("DELETE / HTTP/1.1\r\nHost: a\r\n\r\n").response()
		sent++
		return len(l.ejected()) == 1
	})
	if received := l.member(0).Load.Requests.Load() + l.member(1).Load.Requests.Load(); received != sent {
		t.Errorf("the backends received %d requests, and the client sent %d", received, sent)
	}
}

func TestAKeyThatFailsDoesNotCountAgainstItsBackend(t *testing.T) {
	t.Parallel()
	serve := func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.Contains(head, "/bad") {
				c.send(serverError)
			} else {
				c.send(ok)
			}
		}
	}
	l := startLab(t, labOptions{}, poolWith(`balance: maglev, hash: { key: "{path}" }`, startOrigin(t, serve), startOrigin(t, serve)))
	c := l.dial()
	for i := range 100 {
		c.get("/bad")
		c.get(fmt.Sprint("/", i))
		if l.member(0).Load.Stats.IsSuspended() || l.member(1).Load.Stats.IsSuspended() {
			t.Fatal("a backend is suspended")
		}
	}
}

// keyedPool has two backends that respond with their number, and a client with a hash or a session.
type keyedPool struct {
	*browser
	own   int         // the client's backend
	isBad atomic.Bool // own resets every request; all backends reset /bad
}

// eachKeyedPool runs a test with a hash and with a session.
func eachKeyedPool(t *testing.T, test func(*testing.T, *keyedPool)) {
	t.Parallel()
	for _, settings := range []string{"balance: maglev", "sticky: edge"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			p := new(keyedPool)
			start := func(i int) *origin {
				return startOrigin(t, func(c *peer) {
					for head := c.request(); head != ""; head = c.request() {
						if strings.Contains(head, "/bad") || p.isBad.Load() && i == p.own {
							return
						}
						c.send(fmt.Sprint("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n", i))
					}
				})
			}
			p.browser = startLab(t, labOptions{}, poolWith(settings, start(0), start(1))).browser()
			p.own, _ = strconv.Atoi(p.get("/"))
			test(t, p)
		})
	}
}

func (p *keyedPool) wantBackend(t *testing.T, i int) {
	t.Helper()
	if got := p.get("/"); got != strconv.Itoa(i) {
		t.Fatalf("got %q, want backend %d", got, i)
	}
}

func TestARequestWithAKeyIsRetriedElsewhereAfterItsIdleAndItsNewConnection(t *testing.T) {
	eachKeyedPool(t, func(t *testing.T, p *keyedPool) {
		p.isBad.Store(true)
		p.wantBackend(t, 1-p.own)
	})
}

func TestARequestThatEndsEveryConnectionDoesNotMoveItsKey(t *testing.T) {
	eachKeyedPool(t, func(t *testing.T, p *keyedPool) {
		for range 20 {
			p.send("POST", "/bad", "Content-Length: 0")
		}
		p.wantBackend(t, p.own)
	})
}

func TestTheFailuresOfOthersMoveNoSessionAndNoKey(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"sticky: edge", "balance: maglev, hash: { header: user }"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			var own atomic.Int32 // the user's backend, which closes the connection at /bad
			start := func(i int32) *origin {
				return startOrigin(t, func(c *peer) {
					for head := c.request(); head != "" && (i != own.Load() || !strings.Contains(head, "/bad")); head = c.request() {
						c.send(fmt.Sprint("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n", i))
					}
				})
			}
			l := startLab(t, labOptions{}, poolWith(settings, start(0), start(1)))
			l.letTimeFlow() // a backend that has failed is tried again after a pause
			user, stranger := l.browser(), l.dial()
			home := user.get("/", "User: a")
			i, _ := strconv.Atoi(home)
			own.Store(int32(i))
			l.await(func() bool {
				stranger.get("/bad")
				return len(l.ejected()) > 0 || settings != "sticky: edge" && l.member(i).Load.Stats.IsSuspended()
			})
			for range 10 {
				if got := user.get("/", "User: a"); got != home {
					t.Fatalf("the user has moved from backend %s to %q", home, got)
				}
			}
		})
	}
}

func TestAClientThatGivesUpOnASilentBackendCountsAgainstIt(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "Go's client gives up by its own clock")
	hung := startH2Origin(t, 100, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	l := startLab(t, labOptions{}, poolH2("grpc", hung.addr, startH2Origin(t, 100, func(http.ResponseWriter, *http.Request) {}).addr))
	client := l.h2c()
	client.Timeout = 1200 * time.Millisecond
	l.await(func() bool {
		if res, err := client.Post("http://"+l.addr, "application/grpc", nil); err == nil {
			res.Body.Close()
		}
		return l.member(0).Load.Stats.IsSuspended()
	})
}

func TestCallsThatReachTheirDeadlinesCountAgainstASilentBackend(t *testing.T) {
	t.Parallel()
	asked := make(chan bool, 1)
	hung := startH2Origin(t, 100, func(_ http.ResponseWriter, r *http.Request) {
		asked <- true
		<-r.Context().Done()
	})
	sound := startH2Origin(t, 100, func(http.ResponseWriter, *http.Request) { asked <- false })
	l := startLab(t, labOptions{}, poolH2("grpc", hung.addr, sound.addr))
	l.setTimeoutsH2(func(to *engine.TimeoutsH2) { to.PingAfter = time.Hour })
	r, id := l.raw(), uint32(1)
	l.await(func() bool {
		r.call(id, "grpc-timeout", "2S")
		if <-asked {
			l.outlast(2 * time.Second)
		}
		for !strings.HasPrefix(r.next(), fmt.Sprint("HEADERS ", id)) && !t.Failed() {
		}
		id += 2
		return l.member(0).Load.Stats.IsSuspended()
	})
}

func TestTheFirstFreeBackendServesTheQueue(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"requests: 1", "per_backend: 1"} {
		stuck, stuckAsked, _ := startGatedOrigin(t)
		free, freeAsked, gate := startGatedOrigin(t)
		workers := twoWorkers(t, poolWith("connections: { wait: 5m, "+limit+" }", stuck, free))
		workers[0].dial().send(emptyPOST)
		<-stuckAsked
		clients := []*peer{workers[0].dial().send(emptyPOST)}
		<-freeAsked
		for i := range 8 {
			clients = append(clients, workers[i/4].dial().send(emptyPOST))
		}
		workers[0].await(func() bool { return workers[0].queued()+workers[1].queued() == 8 })
		for range clients {
			select {
			case gate <- struct{}{}:
			case <-time.After(patience):
				t.Fatalf("%s: requests wait beside a free backend", limit)
			}
		}
		for _, c := range clients {
			c.response().want(t, "200", "ok")
		}
	}
}

func TestBackupsAreTheLastCandidates(t *testing.T) {
	t.Parallel()
	backup := startOrigin(t, respondWith(ok)).addr
	for _, document := range []func(...string) string{pool, tcpTo} {
		l := startLab(t, labOptions{},
			strings.Replace(document(closedPort(t), closedPort(t), backup), `"`+backup+`"`, `{ backup: true, address: "`+backup+`" }`, 1))
		for range 10 {
			l.dial().send(emptyPOST).response().want(t, "200", "ok")
		}
	}
}

func TestOnlyIdempotentRequestsLeaveABackendThatGoesDown(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for down, post := range map[string]string{"keep": "200", "close": "502"} {
		silent, asked, gate := startGatedOrigin(t)
		good := startOrigin(t, respondWith(ok))
		l := startLab(t, labOptions{}, poolWith("check: { tcp: true, down: "+down+" }", silent, good))
		only := func(up, down *origin) {
			l.proxy.SetState(state.State{
				Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: up.addr}: terms.Up, {Pool: "app", Address: down.addr}: terms.Down},
			})
		}
		only(silent, good)
		getting, posting := l.dial().send(keptRequest), l.dial().send(emptyPOST)
		<-asked
		<-asked
		if down == "keep" {
			l.advance(1100 * time.Millisecond) // until it counts as silent
		}
		only(good, silent)
		l.outlast(engine.SweepEvery)
		getting.response().want(t, "200", "ok")
		gate <- struct{}{}
		gate <- struct{}{}
		got := posting.response()
		l.proxy.Stats()
		if !strings.Contains(got.status, post) || l.member(1).Load.Requests.Load() != 1 {
			t.Errorf("%s: the POST got %q, and the other backend %d requests", down, got.status, l.member(1).Load.Requests.Load())
		}
	}
}

func TestAnUnansweredCallCausesAPING(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var pinged atomic.Bool
	o := startRawOrigin(t, func(r *raw, _ int) {
		for f, err := r.fr.ReadFrame(); err == nil; f, err = r.fr.ReadFrame() {
			if _, ok := f.(*http2.PingFrame); ok {
				pinged.Store(true)
			}
		}
	})
	l := startLab(t, labOptions{}, poolH2("grpc", o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.PingAfter = time.Hour })
	r, id := l.raw(), uint32(1)
	l.await(func() bool { // until a call avoids the connection
		r.call(id, "grpc-timeout", "1S")
		l.outlast(time.Second)
		r.want(fmt.Sprintf("HEADERS %d :status=200 content-type=application/grpc grpc-status=4 grpc-message=upstream_timeout content-length=0 end", id))
		id += 2
		return pinged.Load() && o.conns.Load() > 1
	})
}

func TestAHostNameIsAlsoTriedByIPv6(t *testing.T) {
	t.Parallel()
	refusing := closedPort(t)
	ln, err := net.Listen("tcp", strings.Replace(refusing, "127.0.0.1", "[::1]", 1))
	if err != nil {
		t.Skip("needs IPv6")
	}
	defer ln.Close()
	go http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }))
	for _, document := range []string{pool("app:80"), tcpTo("app:80")} {
		l := startLab(t, labOptions{}, document)
		found := map[string][]config.Backend{"app": {{Name: "app:80", Address: refusing}, {Name: "app:80", Address: ln.Addr().String()}}}
		s, err := l.proxy.Prepare(2, new(discovered.Cache).Merge(l.proxy.engine.View.Load().Config, found), nil)
		if err != nil {
			t.Fatal(err)
		}
		l.proxy.Commit(s)
		l.dial().send(emptyPOST).response().want(t, "200", "ok")
	}
}

// dropInput makes a socket ignore all packets, as if its host had vanished.
func dropInput(t *testing.T, c net.Conn) {
	raw, _ := c.(*net.TCPConn).SyscallConn()
	raw.Control(func(fd uintptr) {
		program := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
		if err := unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program); err != nil {
			t.Error(err)
		}
	})
}

func TestAnUnacknowledgedRequestGoesToAnotherBackend(t *testing.T) {
	testenv.NeedThorough(t, "waits for 10 s of retransmissions")
	t.Parallel()
	useRealClock(t, "the kernel times out the connection")
	vanishing := startOrigin(t, func(c *peer) {
		c.request()
		dropInput(t, c.Conn)
		c.send(ok)
		<-t.Context().Done()
	})
	c := startLab(t, labOptions{}, pool(vanishing.addr, startOrigin(t, respondWith(ok)).addr)).dial()
	for range 3 {
		c.get("/").want(t, "200", "ok")
	}
}

func TestBothSidesOfALongConnectionHaveKeepalive(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for first, document := range map[string]func(...string) string{"": tcpTo, upgradeToEcho: pool} {
		backend := startEchoServer(t)
		l := startLab(t, labOptions{}, document(backend))
		runOnLoop(l, func() {}) // the listener has its options now
		client := dialHandoverClient(t, l.addr, first)
		l.outlast(2 * engine.SweepEvery) // a short request does without keep-alive
		for _, peer := range []string{backend, client.LocalAddr().String()} {
			timer := regexp.MustCompile(fmt.Sprintf(`:%04X 01 \S+ 02:`, netip.MustParseAddrPort(peer).Port())) // proc_net_tcp.rst
			l.await(func() bool {
				time.Sleep(100 * time.Millisecond)
				sockets, _ := os.ReadFile("/proc/net/tcp")
				return timer.Match(sockets)
			})
		}
	}
}

func TestAHeadWithoutABodyIsNoAnswer(t *testing.T) {
	t.Parallel()
	stalling := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"))
	l := startLab(t, labOptions{}, pool(stalling.addr, startOrigin(t, respondWith(ok)).addr))
	l.dial().send(keptRequest).line()
	if waiting := l.member(0).Load.Stats.Waiting(); waiting != 1 {
		t.Errorf("%d requests count as waiting, want 1", waiting)
	}
}

func TestWaitersUseABackendThatIsAddedMeanwhile(t *testing.T) {
	t.Parallel()
	const limit = "sticky: s, connections: { requests: 1, wait: 5m }"
	stuck, asked, _ := startGatedOrigin(t)
	l := startLab(t, labOptions{}, poolWith(limit, stuck))
	l.dial().send(emptyPOST)
	<-asked
	waiting := []*peer{l.dial().send(emptyPOST), l.dial().send(emptyPOST)}
	l.await(func() bool { return l.queued() == 2 })
	l.configure(poolWith(limit, startOrigin(t, respondWith(ok))))
	for _, c := range waiting {
		if got := c.response(); got.body != "ok" || field(got.head, "set-cookie") == "" {
			t.Errorf("got %s\n%s", got.status, got.head)
		}
	}
}

func TestWaitersFindThatABackendHasReturned(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	stuck, asked, _ := startGatedOrigin(t)
	stopped := &origin{addr: closedPort(t)}
	l := startLab(t, labOptions{}, poolWith("connections: { requests: 1, wait: 5m }", stuck, stopped))
	l.letTimeFlow() // waiting requests poll for a backend
	l.dial().send(emptyPOST)
	<-asked
	waiting := l.dial().send(emptyPOST)
	l.await(func() bool { return l.queued() == 1 })
	server := &http.Server{Addr: stopped.addr, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go server.ListenAndServe()
	defer server.Close()
	waiting.response().want(t, "200", "")
}

func TestAWaitingTCPClientGetsThePROXYHeaderOfItsNewBackend(t *testing.T) {
	t.Parallel()
	document := func(keys string, o *origin) string {
		return strings.Replace(tcpTo(o.addr), "app: {", "app: { connections: { requests: 1, wait: 5m }, "+keys, 1)
	}
	stuck, asked, _ := startGatedOrigin(t)
	l := startLab(t, labOptions{}, document("", stuck))
	l.dial().send(emptyPOST)
	<-asked
	waiting := l.dial().send("hello\n")
	l.await(func() bool { return l.queued() == 1 })
	l.configure(document("proxy_protocol: v1,", startOrigin(t, func(c *peer) { c.send(c.line() + "\n") })))
	if got := waiting.line(); !strings.HasPrefix(got, "PROXY TCP4") {
		t.Errorf("the backend got %q", got)
	}
}
