package proxy

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// startContent returns a backend and a folder that both have random content of this size at /file.
func startContent(t *testing.T, size int) (backend, folder string, content []byte) {
	content, folder = make([]byte, size), t.TempDir()
	rand.NewChaCha8([32]byte{}).Read(content)
	if err := os.WriteFile(filepath.Join(folder, "file"), content, 0o644); err != nil {
		t.Fatal(err)
	}
	backend = startDualBackend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("ETag", `"a"`)
		http.ServeContent(w, r, "file", time.Time{}, bytes.NewReader(content))
	}).Listener.Addr().String()
	return backend, folder, content
}

// wantRange requests all of the content but its first 10 bytes.
func wantRange(t *testing.T, c *http.Client, url string, content []byte) {
	r, _ := http.NewRequest("GET", url+"/file", nil)
	r.Header.Set("Range", "bytes=10-")
	res, err := c.Do(r)
	if err != nil {
		t.Error(err)
		return
	}
	defer res.Body.Close()
	got, err := io.ReadAll(res.Body)
	if want := content[10:]; err != nil || res.StatusCode != 206 || res.ContentLength != int64(len(want)) || !bytes.Equal(got, want) {
		t.Errorf("got status %d, length %d, %d bytes and error %v; want the range of %d bytes",
			res.StatusCode, res.ContentLength, len(got), err, len(want))
	}
}

// timeOf runs the functions side by side, and returns how much of the lab's time they take.
func (l *lab) timeOf(all ...func()) time.Duration {
	start, done := l.clock.Now(), new(atomic.Int32)
	for _, f := range all {
		go func() { defer done.Add(1); f() }()
	}
	l.advanceUntil(50*time.Millisecond, func() bool { return int(done.Load()) == len(all) })
	return l.clock.Now().Sub(start)
}

func TestABandwidthLimitKeepsRangesFromEverySource(t *testing.T) {
	t.Parallel()
	const limit = "bandwidth: { rate: 256KiB, by: response }"
	backend, folder, content := startContent(t, 2<<20)
	proxied := routed("filters: ["+limit+"]", backend)
	for name, document := range map[string]string{
		"HTTP/1 backend": proxied,
		"HTTP/2 backend": strings.Replace(proxied, "app: {", "app: { protocol: http2,", 1),
		"buffer":         strings.Replace(proxied, "app: {", "app: { buffer: true,", 1),
		"cache":          routed("filters: [cache: {}, "+limit+"]", backend),
		"folder":         routed(fmt.Sprintf("filters: [%s], files: %q", limit, folder), backend),
	} {
		for version, protocols := range map[string]*http.Protocols{"HTTP/1": nil, "HTTP/2": clearH2()} {
			t.Run(name+" to "+version, func(t *testing.T) {
				l := startLab(t, labOptions{stock: true}, document)
				transport := &http.Transport{Protocols: protocols}
				defer transport.CloseIdleConnections()
				for range 2 { // the second response is a cache hit, or may use sendfile
					took := l.timeOf(func() { wantRange(t, &http.Client{Transport: transport}, "http://"+l.addr, content) })
					if took < 7800*time.Millisecond {
						t.Errorf("2 MiB took %v, want 8 s", took)
					}
				}
			})
		}
	}
}

func TestABandwidthLimitAppliesToHTTP3(t *testing.T) {
	t.Parallel()
	useRealClock(t, "QUIC has timers of its own")
	backend, _, content := startContent(t, 400<<10)
	l := startLabH3(t, labOptions{stock: true},
		strings.Replace(listenerTLS("", backend), "protocol: https,", "filters: [bandwidth: { rate: 1MiB }], protocol: https,", 1))
	start := time.Now()
	wantRange(t, l.client(), "https://a.example", content)
	if took := time.Since(start); took < 250*time.Millisecond {
		t.Errorf("400 KiB took only %v", took)
	}
}

// startSlowed returns a lab whose backend sends a body of 20 KiB together with its head.
func startSlowed(t *testing.T, route string) (_ *lab, backend, body string) {
	body = strings.Repeat("x", 20<<10)
	backend = startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 20480\r\n\r\n"+body)).addr
	return startLab(t, labOptions{stock: true}, routed(route, backend)), backend, body
}

// awaitHead returns once the response has begun.
func (l *lab) awaitHead() *peer {
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	c.head()
	return c
}

// passSeconds advances the clock in steps that are small beside the tolerance of a limit.
func (l *lab) passSeconds(n int) {
	for range n {
		l.advance(time.Second)
	}
}

func (l *lab) wantRequests(n int) {
	l.t.Helper()
	if got := int(l.proxy.Stats().Requests); got != n {
		l.t.Fatalf("%d requests are in progress, want %d", got, n)
	}
}

func TestASlowedResponseOutlastsTimeoutsAndAReload(t *testing.T) {
	t.Parallel()
	l, backend, body := startSlowed(t, "filters: [bandwidth: { rate: 1KiB, burst: 5KiB }], timeout: { idle: 1s, total: 3s }")
	c := l.awaitHead()
	got := c.body(5 << 10) // while the clock stands still
	l.configure(pool(backend))
	l.passSeconds(13)
	l.wantRequests(1)
	l.passSeconds(2)
	l.wantRequests(0)
	if got += c.body(15 << 10); got != body {
		t.Errorf("got %d bytes, want %d", len(got), len(body))
	}
}

func TestOnlyALimitByClientIsSharedByItsResponses(t *testing.T) {
	t.Parallel()
	for by, seconds := range map[string]int{"client": 40, "response": 20} {
		t.Run(by, func(t *testing.T) {
			l, _, body := startSlowed(t, "filters: [bandwidth: { rate: 1KiB, by: "+by+" }]")
			a, b := l.awaitHead(), l.awaitHead()
			l.passSeconds(seconds - 4)
			l.wantRequests(2)
			l.passSeconds(4)
			l.wantRequests(0)
			if a.body(len(body)) != body || b.body(len(body)) != body {
				t.Error("a body is incomplete")
			}
		})
	}
}

func TestAClientPaysNothingForTheResponsesThatItHasLeft(t *testing.T) {
	t.Parallel()
	l, _, _ := startSlowed(t, "filters: [bandwidth: { rate: 1KiB }]")
	for range 10 {
		c := l.awaitHead()
		c.Conn.(interface{ SetLinger(int) error }).SetLinger(0)
		c.Close()
		l.await(func() bool { return l.proxy.Stats().Requests == 0 })
	}
	l.awaitHead()
	l.passSeconds(21)
	l.wantRequests(0)
}

func TestASlowedResponseKeepsItsLimitInAnUpgrade(t *testing.T) {
	t.Parallel()
	backend, _, content := startContent(t, 1<<20)
	document := routed("filters: [bandwidth: { rate: 128KiB }]", backend)
	from, to := startLab(t, labOptions{stock: true}, document), startLab(t, labOptions{stock: true}, document)
	start := from.clock.Now()
	c := from.awaitHead()
	handOver(t, from, to)
	from.timeOf(func() {
		if c.body(len(content)) != string(content) {
			t.Error("the body is incomplete")
		}
	})
	if took := from.clock.Now().Sub(start); took < 7800*time.Millisecond {
		t.Errorf("1 MiB took %v, want 8 s", took)
	}
}
