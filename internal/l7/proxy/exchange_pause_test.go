package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/net/http2"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

const (
	// pauseLimit exceeds all defaults that could end a pause.
	pauseLimit = 3 * time.Minute
	// pauseLateness is one check to notice a pause, and one to end it.
	pauseLateness = 10*time.Second + 2*pauseStep
	pauseStep     = time.Second + 50*time.Millisecond
)

// pause is a transfer in which one party waits until the test resumes it.
type pause struct {
	*lab
	backend string
	blocks  bool // the reader pauses, so the sender goes on until the proxy's output is blocked

	settles time.Duration // real time that each small step leaves for packets in flight

	began, resumed chan struct{}
	resume         func()
	sent, received chan int64 // each gets the length of the data, or -1 after an error

	servedOther atomic.Bool // the backend has received a request for /other
}

func newPause(blocks bool) *pause {
	p := &pause{blocks: blocks, began: make(chan struct{}), resumed: make(chan struct{}),
		sent: make(chan int64, 1), received: make(chan int64, 1)}
	p.resume = sync.OnceFunc(func() { close(p.resumed) })
	return p
}

func (p *pause) write(w io.Writer) {
	piece := make([]byte, 16<<10)
	for n := int64(len(piece)); ; n += int64(len(piece)) {
		if _, err := w.Write(piece); err != nil {
			p.sent <- -1
			return
		}
		if f, ok := w.(http.Flusher); ok {
			f.Flush()
		}
		if !p.blocks {
			<-p.resumed
		}
		select {
		case <-p.resumed:
			p.sent <- n
			return
		default:
		}
	}
}

func (p *pause) read(r io.Reader) {
	first, _ := io.CopyN(io.Discard, r, 16<<10)
	close(p.began)
	<-p.resumed
	n, err := io.Copy(io.Discard, r)
	if err != nil {
		first, n = 0, -1
	}
	p.received <- first + n
}

// output reports whether the proxy's output is blocked, and returns a number that changes when the output moves.
func (p *pause) output() (blocked bool, position int64) {
	isAt := func(a unix.Sockaddr, addr string) bool {
		in, ok := a.(*unix.SockaddrInet4)
		return ok && strings.HasSuffix(addr, ":"+strconv.Itoa(in.Port))
	}
	files, _ := os.ReadDir("/proc/self/fd")
	for _, f := range files {
		fd, _ := strconv.Atoi(f.Name())
		local, _ := unix.Getsockname(fd)
		remote, _ := unix.Getpeername(fd)
		if !isAt(local, p.addr) && !isAt(remote, p.backend) {
			continue
		}
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			blocked = blocked || info.Notsent_bytes > 0 && info.Snd_wnd < info.Snd_mss
			position += int64(info.Bytes_acked + info.Bytes_received)
		}
	}
	runOnLoop(p.lab, func() {
		for _, x := range p.proxy.engine.Threads[0].Active {
			n := x.Downstream.Buffered()
			if x.Upstream != nil {
				n += x.Upstream.Buffered()
			}
			blocked, position = blocked || n > 0, position+int64(n)+x.BytesIn
		}
	})
	return blocked, position
}

func (p *pause) hasFailed() bool { return len(p.proxy.FailedRequests()) > 0 }

// stepAt returns the next step of the clock. Only the two ends of a pause need small ones.
func stepAt(still, timeout time.Duration) time.Duration {
	if still < 6*time.Second {
		return pauseStep
	}
	return min(max(pauseStep, (timeout-still)/2), 15*time.Second) // a late packet in a longer step would look like a slow client
}

// step lets some time pass in the pause, and returns the position of the output.
func (p *pause) step(d time.Duration) (position int64) {
	p.t.Helper()
	p.await(func() (blocked bool) {
		select {
		case <-p.began:
			blocked, position = p.output()
		default:
			return false
		}
		return blocked || !p.blocks || p.hasFailed()
	})
	if d == pauseStep {
		time.Sleep(p.settles)
	}
	p.clock.passed.Add(int64(d))
	p.clock.finishTurns()
	return position
}

func (p *pause) survives(timeout time.Duration) {
	p.t.Helper()
	for still := time.Duration(0); still+pauseStep < timeout; still += stepAt(still, timeout) {
		p.step(stepAt(still, timeout))
	}
	p.resume()
	p.await(func() bool { return len(p.sent) > 0 && len(p.received) > 0 || p.hasFailed() })
	if p.hasFailed() {
		p.t.Fatalf("the pause was ended: %#v", p.proxy.FailedRequests())
	}
	if sent, received := <-p.sent, <-p.received; sent < 0 || received != sent {
		p.t.Errorf("%d of %d bytes have arrived", received, sent)
	}
}

// ends counts the timeout from the last movement, because the kernel accepts some more bytes in real time.
func (p *pause) ends(timeout time.Duration, reason lb.Reason, key string) {
	p.t.Helper()
	var last int64
	for still, steps := time.Duration(0), 0; !p.hasFailed(); steps++ {
		if still > timeout+pauseLateness || steps > 1000 {
			p.t.Fatalf("the transfer is still open after a pause of %v", still)
		}
		d := stepAt(still, timeout)
		still += d
		if position := p.step(d); position != last {
			last, still = position, 0
		}
	}
	if got := p.proxy.FailedRequests()[0]; got.Reason != reason || !strings.HasPrefix(got.Error, "lbd ") || !strings.Contains(got.Error, key) {
		p.t.Errorf("got %s: %q, want %s and the key %s", got.Reason, got.Error, reason, key)
	}
}

// testPause runs a transfer twice: its pause ends just before pauseLimit, or does not end.
func testPause(t *testing.T, name string, reason lb.Reason, key string, start func(*testing.T) *pause) {
	t.Run(name+" survives", func(t *testing.T) { start(t).survives(pauseLimit) })
	t.Run(name+" ends", func(t *testing.T) { start(t).ends(pauseLimit, reason, "3m0s ("+key+")") })
}

// pausePhase says who pauses in an HTTP request.
type pausePhase struct {
	name                    string
	uploads, blocks, isHead bool
	reason                  lb.Reason
	key                     string
}

var unreadDownload = pausePhase{name: "client reads", blocks: true, reason: lb.ClientTimeout, key: "idle"}

// start begins the request. edit changes the configuration.
func (phase pausePhase) start(t *testing.T, client, protocol string, edit func(string) string) *pause {
	p := newPause(phase.blocks)
	if client == "h3" && phase.blocks && !phase.uploads {
		// quic-go fills the window on the real clock. Bytes that it sends late in the pause look like a slow reader.
		testenv.SkipIfShort(t)
		p.settles = 30 * time.Millisecond
	}
	serve := func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/other":
			p.servedOther.Store(true)
		case phase.uploads, phase.isHead:
			p.read(r.Body)
		default:
			p.write(w)
		}
	}
	if protocol == "http1" {
		p.backend = startBackend(t, serve)
	} else {
		p.backend = startH2Origin(t, 10, serve).addr
	}
	options := labOptions{stock: true, filters: map[string]l7.Filter{"handler": nethttp.Handler(nethttp.Proxy("app"))}}
	l := startLabH3(t, options, edit(strings.Replace(listenerTLS("", p.backend), "app: {", "app: { protocol: "+protocol+",", 1)))
	p.lab = l.lab
	runOnLoop(p.lab, func() { p.proxy.engine.Threads[0].H2.Timeouts.PingAfter = time.Hour }) // a reply takes real time
	c := l.client()
	if tr := c.Transport.(*http3.Transport); client == "h3" {
		// This window is full after the first flight of packets, so the pause has really begun when the clock runs.
		tr.QUICConfig = &quicgo.Config{InitialStreamReceiveWindow: 16 << 10, MaxStreamReceiveWindow: 16 << 10}
	} else {
		c.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: l.authority.Pool(), ServerName: "a.example"},
			ForceAttemptHTTP2: client == "h2", HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}}
	}
	atEnd(t, p.resume)
	req, _ := http.NewRequestWithContext(t.Context(), "GET", "https://"+p.addr, nil)
	if phase.uploads {
		r, w := io.Pipe()
		req.Method, req.Body = "PUT", r
		go func() { p.write(w); w.Close() }()
	}
	go func() {
		res, err := c.Do(req)
		if err != nil {
			return
		}
		defer res.Body.Close()
		if phase.isHead {
			p.sent <- res.ContentLength
		} else if !phase.uploads {
			p.read(res.Body)
		}
	}()
	return p
}

func withListenerKeys(keys string) func(string) string {
	return func(document string) string { return listening(keys, document) }
}

func TestAPauseInARequestLastsUntilItsTimeout(t *testing.T) {
	for _, phase := range []pausePhase{
		{name: "client sends", uploads: true, reason: lb.ClientTimeout, key: "idle"},
		{name: "backend reads", uploads: true, blocks: true, reason: lb.UpstreamTimeout, key: "idle"},
		{name: "backend responds", isHead: true, reason: lb.UpstreamTimeout, key: "request"},
		{name: "backend sends", reason: lb.UpstreamTimeout, key: "idle"},
		unreadDownload,
	} {
		for client, backend := range map[string]string{"h1": "http1", "h2": "http2", "h3": "http1"} {
			testPause(t, phase.name+" "+client, phase.reason, "timeout."+phase.key, func(t *testing.T) *pause {
				return phase.start(t, client, backend, withListenerKeys("timeout: { "+phase.key+": 3m }"))
			})
		}
		if phase.blocks {
			testPause(t, phase.name+" grpc", phase.reason, "timeout.tunnel", func(t *testing.T) *pause {
				return phase.start(t, "h2", "grpc", withListenerKeys("timeout: { tunnel: 3m }"))
			})
		}
	}
}

func TestADownloadMayPauseForAMinuteByDefault(t *testing.T) {
	for _, client := range []string{"h1", "h2", "h3"} {
		t.Run(client, func(t *testing.T) { unreadDownload.start(t, client, "http1", strings.Clone).survives(time.Minute) })
	}
}

// startUnreadRelay begins a TCP connection or a tunnel of which one side does not read. It also returns the configuration.
func startUnreadRelay(t *testing.T, isTunnel, uploads bool) (*pause, string) {
	p := newPause(true)
	transfer := func(c *peer, sends bool) {
		if sends {
			p.write(c)
			c.closeWrite()
		} else {
			p.read(c.r)
		}
	}
	p.backend = startOrigin(t, func(c *peer) {
		if isTunnel {
			c.request()
			c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
		}
		transfer(c, !uploads)
	}).addr
	document := listening("idle_timeout: 3m", tcpTo(p.backend))
	if isTunnel {
		document = routed("timeout: { tunnel: 3m }", p.backend)
	}
	p.lab = startLab(t, labOptions{}, document)
	atEnd(t, p.resume)
	c := p.dial()
	if isTunnel {
		c.send(upgradeToEcho).head()
	}
	go transfer(c, uploads)
	return p, document
}

func TestAPauseInARelayLastsUntilItsTimeoutAlsoAfterAHandover(t *testing.T) {
	for key, isTunnel := range map[string]bool{"idle_timeout": false, "timeout.tunnel": true} {
		for reason, uploads := range map[lb.Reason]bool{lb.ClientTimeout: false, lb.UpstreamTimeout: true} {
			for _, moves := range []bool{false, true} {
				testPause(t, fmt.Sprint(key, " ", reason, " ", moves), reason, key, func(t *testing.T) *pause {
					p, document := startUnreadRelay(t, isTunnel, uploads)
					if moves {
						p.await(func() bool { blocked, _ := p.output(); return blocked })
						p.lab = p.moveClients(document)
					}
					return p
				})
			}
		}
	}
}

// moveClients hands the only connection over to a new proxy, and returns that proxy.
func (l *lab) moveClients(document string) *lab {
	to := startLab(l.t, labOptions{}, document)
	to.addr = l.addr
	l.clock.flows.Store(true) // keeps handOver from starting the clock
	handOver(l.t.(*testing.T), l, to)
	l.advanceUntil(time.Millisecond, func() (arrived bool) {
		runOnLoop(to, func() { arrived = to.proxy.server.Threads[0].Clients.Length == 1 })
		return arrived
	})
	return to
}

func TestTheEndOfAResponseKeepsTheTimeoutOfItsRoute(t *testing.T) {
	for _, moves := range []bool{false, true} {
		t.Run(fmt.Sprint("h2 moves ", moves), func(t *testing.T) {
			document := routed("timeout: { idle: 3m }", startOrigin(t, respondWith(ok)).addr)
			l := startLab(t, labOptions{}, document)
			r := l.raw()
			r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
			r.head(1, true, request("GET", "/")...)
			r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "o"`)
			if moves {
				l = l.moveClients(document)
			}
			l.advance(pauseLimit - time.Second)
			r.wantSilence()
			l.advance(pauseLateness)
			r.want("RST 1 CANCEL")
		})
	}
	for _, connection := range []string{"keep-alive", "close"} {
		t.Run(connection, func(t *testing.T) {
			body := strings.Repeat("x", 60000) // fits into the proxy's socket, but not into the client's
			o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 60000\r\n\r\n"+body))
			l := startLab(t, labOptions{}, routed("timeout: { idle: 3m }", o.addr))
			c := newPeer(t, dialWithBuffer(t, l.addr, 4<<10))
			c.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: " + connection + "\r\n\r\n").head()
			l.await(func() bool { return l.active() == 0 })
			l.advance(pauseLimit - time.Second)
			if l.proxy.server.Connections.Load() != 1 {
				t.Error("the socket was left to the kernel before the timeout")
			}
			l.advance(2 * pauseLimit)
			l.waitForNoClients()
		})
	}
}

// The PING cannot overtake the body that fills the socket, so its missing reply proves nothing.
func TestAnHTTP2BackendMayLeaveItsSocketUnread(t *testing.T) {
	p := newPause(true)
	p.backend = startRawOrigin(t, func(r *raw, _ int) {
		r.fr.WriteWindowUpdate(0, 1<<30)
		close(p.began)
		<-p.resumed
	}, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}).addr
	p.lab = startLab(t, labOptions{}, listening("timeout: { idle: 3m }", poolH2("http2", p.backend)))
	atEnd(t, p.resume)
	go p.write(p.dial().send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n"))
	p.await(func() bool { return probesWindowOf(p.backend) }) // the kernel closes the window in real time
	p.ends(pauseLimit, lb.UpstreamTimeout, "3m0s (timeout.idle)")
}

// probesWindowOf reports whether a connection to a local server waits for the server's window to open.
func probesWindowOf(server string) bool {
	table, _ := os.ReadFile("/proc/net/tcp")
	const established, probeTimer = "01", "04"
	row := fmt.Sprintf(`:%04X %s \S+ %s:`, netip.MustParseAddrPort(server).Port(), established, probeTimer)
	return regexp.MustCompile(row).Match(table)
}

func TestStalledClientsGoFirstInAShortage(t *testing.T) {
	const long, soon = "timeout: { idle: 8h }", 5 * time.Second
	for _, client := range []string{"h1", "h2", "h3"} {
		t.Run("connections "+client, func(t *testing.T) {
			p := unreadDownload.start(t, client, "http1", withListenerKeys(long+", connections: 1"))
			p.ends(soon, lb.ConnectionLimit, "listeners.web.connections")
			p.advanceUntil(time.Second, func() bool { return p.proxy.server.Connections.Load() == 0 })
		})
	}
	for _, via := range []struct{ client, route string }{
		{"h1", "pool: app"}, {"h2", "pool: app"}, {"h3", "pool: app"},
		{"h2", "pool: app, filters: [cache]"},
		{"h2", "pool: app, filters: [cache: { ttl: 1h, max_object: 1MiB }]"},
		{"h2", "filters: [handler: {}]"},
	} {
		t.Run(fmt.Sprint("permits ", via), func(t *testing.T) {
			p := unreadDownload.start(t, via.client, "http1", func(document string) string {
				document = strings.Replace(document, "pool: app", via.route, 1)
				return strings.Replace(listening(long, document), "app: {", "app: { connections: { requests: 1, wait: 1m },", 1)
			})
			for range 20 {
				p.step(pauseStep)
			}
			c, _ := p.dialTLS(&tls.Config{InsecureSkipVerify: true})
			c.send("GET /other HTTP/1.1\r\nHost: a\r\n\r\n")
			p.advanceUntil(5*time.Millisecond, p.servedOther.Load)
			c.response().want(t, "200", "")
		})
	}
	t.Run("memory", func(t *testing.T) {
		p, _ := startUnreadRelay(t, false, false)
		p.step(pauseStep)
		p.advanceUntil(time.Second, func() bool {
			p.proxy.engine.Memory.Level.Store(memlimit.Normal + 1) // the watcher resets it
			return p.hasFailed()
		})
		p.ends(0, lb.MemoryLimit, "limits.memory")
	})
	t.Run("descriptors", func(t *testing.T) {
		p, _ := startUnreadRelay(t, false, false)
		p.step(pauseStep)
		p.proxy.server.BackendDescriptor.Store(1)
		p.advanceUntil(time.Second, func() bool { p.dial().Close(); return p.active() == 0 })
		if all := fmt.Sprintf("%#v", p.proxy.FailedRequests()); !strings.Contains(all, "not reading, and LimitNOFILE") {
			t.Errorf("got %s", all)
		}
	})
}

func TestTheLogNamesTheKeyThatClosesAnIdleRelay(t *testing.T) {
	t.Parallel()
	backend := startEchoServer(t)
	for key, document := range map[string]string{
		"idle_timeout": listening("idle_timeout: 1s", tcpTo(backend)), "timeout.tunnel": routed("timeout: { tunnel: 1s }", backend),
	} {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			access, err := os.Create(t.TempDir() + "/log")
			if err != nil {
				t.Fatal(err)
			}
			l := startLab(t, labOptions{access: access}, document)
			c := l.dial().send(upgradeToEcho)
			c.head()
			l.expire(time.Second, c)
			l.advanceUntil(100*time.Millisecond, func() bool { // the kernel measures the silence too, in real time
				text, _ := os.ReadFile(access.Name())
				return strings.Contains(string(text), "lbd stopped waiting for data after 1s ("+key+")")
			})
			if rest := c.readAll(); rest != "" {
				t.Errorf("got %q, want an orderly close", rest)
			}
		})
	}
}
