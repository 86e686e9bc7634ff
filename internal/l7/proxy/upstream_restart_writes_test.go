package proxy

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// startOutage runs a proxy whose only backend has served a request and then stopped.
func startOutage(t *testing.T, keys string) (*lab, *restartable) {
	app := startRestartable(t)
	l := startLab(t, labOptions{}, keys+"\n"+poolWithLimits("wait: 5m", app.addr))
	l.dial().get("/").want(t, "200", "")
	app.server.Close()
	l.letTimeFlow() // the proxy probes the backend
	return l, app
}

// startByHand listens again. Each call of the result accepts the next request, which must be a PUT of /version.
func (r *restartable) startByHand(t *testing.T) (accept func(version int) *peer) {
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: strings.TrimPrefix(r.addr, "unix:")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	ln.SetDeadline(time.Now().Add(patience))
	return func(version int) *peer {
		t.Helper()
		for {
			c, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { c.Close() })
			p := newPeer(t, c)
			if head := p.request(); strings.HasPrefix(head, fmt.Sprintf("PUT /%d ", version)) {
				return p
			} else if head != "" { // a probe sends nothing
				t.Fatalf("got %q, want version %d", head, version)
			}
		}
	}
}

const savedAndClosed = "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"

func (r *raw) putVersion(version int) {
	r.head(uint32(2*version+1), true, request("PUT", fmt.Sprint("/", version))...)
}

func TestHeldWritesOfAnHTTP2ConnectionKeepTheirOrder(t *testing.T) {
	t.Parallel()
	const held = 40 // more than a loop dials in one turn
	l, app := startOutage(t, "")
	c := l.raw()
	for version := range held {
		c.putVersion(version)
	}
	awaitQueued(l, held)
	c.fr.WriteRSTStream(1, 0)
	awaitQueued(l, held-1)
	accept := app.startByHand(t)
	first := accept(1)
	c.putVersion(held) // a new write must not overtake the held ones
	first.send(savedAndClosed)
	for version := 2; version <= held; version++ {
		accept(version).send(savedAndClosed)
	}
}

func TestHeldWritesOfAnHTTP3ConnectionKeepTheirOrder(t *testing.T) {
	t.Parallel()
	const held = 40
	app := startRestartable(t)
	l := startLabH3(t, labOptions{}, strings.Replace(listenerTLS("", app.addr), "backends:", "connections: { wait: 5m }, backends:", 1))
	c := l.client()
	exchangeH3(t, c, newRequest(t, http.MethodGet, "/", nil))
	app.server.Close()
	l.letTimeFlow()
	for version := range held {
		go c.Do(newRequest(t, http.MethodPut, fmt.Sprint("/", version), strings.NewReader("text")))
		awaitQueued(l.lab, version+1)
	}
	accept := app.startByHand(t)
	for version := range held {
		accept(version).send(savedAndClosed)
	}
}

func TestAHeldWriteWithoutAResponseDoesNotBlockTheNext(t *testing.T) {
	t.Parallel()
	l, app := startOutage(t, "")
	c := l.raw()
	for version := range 3 {
		c.putVersion(version)
	}
	awaitQueued(l, 3)
	accept := app.startByHand(t)
	for version := range 3 {
		accept(version)
	}
}

func putWithBody(fields, body string) string {
	return fmt.Sprintf("PUT /0 HTTP/1.1\r\nHost: a\r\n%sContent-Length: %d\r\n\r\n%s", fields, len(body), body)
}

func TestAHeldWriteEndsWithItsClient(t *testing.T) {
	t.Parallel()
	l, app := startOutage(t, "")
	body := strings.Repeat("0123456789", 100_000)
	for _, text := range []string{
		putWithBody("", body),
		putWithBody("", body)[:len(body)/2],
		putWithBody("", body) + postOrder,
		putWithBody("Expect: 100-continue\r\n", body),
		strings.TrimSuffix(putWithBody("Expect: 100-continue\r\n", body), body),
		fmt.Sprintf("PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(body), body),
	} {
		c := l.dial().send(text)
		awaitQueued(l, 1)
		c.Close()
		awaitQueued(l, 0)
	}
	stays := l.dial().send(putWithBody("", body))
	awaitQueued(l, 1)
	backend := app.startByHand(t)(0)
	if got := backend.body(len(body)); got != body {
		t.Errorf("the backend got %s", shorten(got))
	}
	backend.send(ok)
	stays.response().want(t, "200", "ok")
}

func TestAWriteIsNotHeldForAClientThatHasAlreadyLeft(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.77:0") // unlike a Unix socket, TCP refuses in a later turn of the loop
	if err != nil {
		t.Fatal(err)
	}
	app := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	app.SetKeepAlivesEnabled(false)
	go app.Serve(ln)
	defer app.Close()
	late, sentFIN := startLateOrigin(t)
	l := startLab(t, labOptions{}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1", half_close: serve } }
routes: [{ match: { path: /a }, pool: late }, { pool: app }]
pools:
  late: { backends: [%q] }
  app: { connections: { wait: 5m }, backends: [%q] }
`, late, ln.Addr()))
	l.dial().get("/").want(t, "200", "")
	app.Close()
	c := l.dial().send("GET /a HTTP/1.1\r\nHost: a\r\n\r\n" + putWithBody("", "text"))
	c.closeWrite()
	sentFIN()
	c.response().want(t, "200", "/a")
	c.wantClosed(t)
}

func TestAWriteThatWaitsForAFullBackendEndsWithItsClient(t *testing.T) {
	t.Parallel()
	o, asked, _ := startGatedOrigin(t)
	l := startLab(t, labOptions{}, poolWithLimits("requests: 1, wait: 5m", o.addr))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	c := l.dial().send(putWithBody("", strings.Repeat("x", 1<<20)))
	awaitQueued(l, 1)
	c.Close()
	awaitQueued(l, 0)
}

func TestAHeldBodyBeyondItsClientsShareGetsA503(t *testing.T) {
	t.Parallel()
	const share, left = 1 << 40 / 32, 100 << 10
	l, app := startOutage(t, "limits: { memory: 1TiB }\ntrusted: [127.0.0.0/8]")
	memory, site := &l.proxy.engine.Memory, netip.MustParseAddr("2001:db8:1::")
	memory.ReserveBody(site, 0, share-left)
	body := strings.Repeat("x", 2*left)
	l.dial().send(putWithBody("X-Forwarded-For: 2001:db8:1:7::1\r\n", body)).response().
		want(t, "503", "503 Service Unavailable: memory_limit\n")

	other := l.dial().send(putWithBody("X-Forwarded-For: 2001:db8:2::1\r\n", body))
	awaitQueued(l, 1)
	backend := app.startByHand(t)(0)
	backend.body(len(body))
	backend.send(ok)
	other.response().want(t, "200", "ok")
	if got := memory.ReserveBody(site, 0, share); got != left {
		t.Errorf("%d bytes of the share are free again, want %d", got, left)
	}
}
