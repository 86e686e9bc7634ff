package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/l7"
)

// faultySpool is a real file that can pretend to be full, broken, hanging or absent from the page cache.
type faultySpool struct {
	spool.Disk
	writesLeft       atomic.Int64
	isCold, isBroken atomic.Bool
	hang             sync.RWMutex // writes wait while a test holds it
}

func newFaultySpool(t *testing.T) *faultySpool {
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	d := &faultySpool{Disk: spool.OnDisk(f)}
	d.writesLeft.Store(1 << 30)
	return d
}

func (d *faultySpool) HasRoom() bool { return true }

func (d *faultySpool) WriteAt(p []byte, at int64) (int, error) {
	d.hang.RLock()
	defer d.hang.RUnlock()
	if d.writesLeft.Add(-1) < 0 {
		return 0, errors.New("no space left")
	}
	return d.Disk.WriteAt(p, at)
}

func (d *faultySpool) ReadCached(p []byte, at int64) int {
	if d.isCold.Load() || d.isBroken.Load() {
		return 0
	}
	return d.Disk.ReadCached(p, at)
}

func (d *faultySpool) ReadAt(p []byte, at int64) (int, error) {
	if d.isBroken.Load() {
		return 0, errors.New("bad sector")
	}
	return d.Disk.ReadAt(p, at)
}

// noiseBytes is longer than what the sockets between a backend and its client can hold.
var noiseBytes = sync.OnceValue(func() []byte {
	p := make([]byte, 12<<20)
	rand.NewChaCha8([32]byte{}).Read(p)
	return p
})

func startBuffering(t *testing.T, backends ...string) (*lab, *faultySpool) {
	d := newFaultySpool(t)
	return startLab(t, labOptions{spool: d}, withPoolKeys("buffer: true", pool(backends...))), d
}

func (l *lab) awaitEmptySpool() {
	l.t.Helper()
	l.await(func() bool { return l.proxy.engine.Spool.Used() == 0 })
}

func TestABufferedUploadReachesNoBackendUntilItIsComplete(t *testing.T) {
	t.Parallel()
	l, _ := startBuffering(t, startBackend(t, echoWholeBody))
	for _, size := range []int{10, 1 << 20} {
		body := string(noiseBytes()[:size])
		c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n")
		if got := c.head(); !strings.HasPrefix(got, "HTTP/1.1 100") {
			t.Fatalf("got %q, want a 100", got)
		}
		c.send(fmt.Sprintf("%x\r\n%s\r\n", size, body))
		l.finishTurn()
		if l.active() != 0 {
			t.Error("an incomplete upload occupies the backend")
		}
		res, err := http.ReadResponse(c.send("0\r\n\r\n").r, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := io.ReadAll(res.Body); string(got) != body || res.Header.Get("X-Length") != strconv.Itoa(size) {
			t.Errorf("the backend got %d of %d bytes, and %v", len(got), size, res.Header)
		}
	}
	l.awaitEmptySpool()
}

func TestABufferedUploadThatStopsGetsA408(t *testing.T) {
	t.Parallel()
	l, _ := startBuffering(t, startBackend(t, echoWholeBody))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 999999\r\n\r\n" + string(noiseBytes()[:200_000]))
	l.await(func() bool { return l.proxy.engine.Spool.Used() > 0 })
	l.advanceUntil(5*time.Second, c.hasInput)
	if got := c.head(); !strings.HasPrefix(got, "HTTP/1.1 408") {
		t.Errorf("got %q", got)
	}
	l.awaitEmptySpool()
}

func TestReadingAheadDelaysNoEventAndStopsAtTheBackendsWish(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	l, d := startBuffering(t, addr)
	for header, usesDisk := range map[string]bool{"": true, "X-Accel-Buffering: no\r\n": false} {
		before, c := d.writesLeft.Load(), l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		backend := <-accepted
		backend.request()
		backend.send("HTTP/1.1 200 OK\r\n" + header + "\r\ndata: 1\n\n")
		if got, found := c.readThrough("data: 1"); !found {
			t.Fatalf("got %q", got)
		}
		go backend.Write(noiseBytes())
		l.await(func() bool {
			var state string
			runOnLoop(l, func() { _, state = l.proxy.engine.Threads[0].Active[0].Describe() })
			return !usesDisk && state == "client reads" || d.writesLeft.Load() < before
		})
		if !usesDisk && l.proxy.engine.Spool.Used() > 0 {
			t.Error("the proxy reads ahead")
		}
		c.Reset()
		l.await(func() bool { return l.proxy.Stats().Requests == 0 })
		l.awaitEmptySpool()
	}
}

func TestAHangingDiskOnlyEndsTheBuffering(t *testing.T) {
	t.Parallel()
	l, d := startBuffering(t, startBackend(t, echoWholeBody))
	d.hang.Lock()
	var done atomic.Bool
	go func() {
		defer done.Store(true)
		body := noiseBytes()[:4<<20]
		if _, got := l.do(l.h2c(), "POST", "/", bytes.NewReader(body)); got != string(body) {
			t.Errorf("got %d wrong bytes", len(got))
		}
	}()
	l.await(func() bool { return l.proxy.engine.Spool.Used() > 0 })
	l.dial().get("/").want(t, "200", "")
	l.outlast(spool.WriteTimeout)
	l.await(done.Load)
	if l.count("lbd_buffer_overflows_total") == 0 {
		t.Error("no overflow was counted")
	}
	d.hang.Unlock()
	l.awaitEmptySpool()
}

// transfer is one exchange of the randomised test. The bodies are parts of noiseBytes.
type transfer struct {
	Client, Backend, Filters, Disk string
	Up, Down, Start                int
	HasLengths, Retries, BreaksOff bool

	attempts atomic.Int32
	sent     atomic.Bool // the backend has written the whole response
	wrong    atomic.Bool // the backend got a complete request with other bytes
}

func (c *transfer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	got, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if !bytes.Equal(got, noiseBytes()[c.Start:][:c.Up]) || r.ContentLength != int64(c.Up) {
		c.wrong.Store(true)
	}
	if c.attempts.Add(1) == 1 && c.Retries {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	defer c.sent.Store(true)
	w.Header().Set("Cache-Control", "private")
	if c.HasLengths && !c.BreaksOff {
		w.Header().Set("Content-Length", strconv.Itoa(c.Down))
	}
	w.Write(noiseBytes()[c.Start:][:c.Down])
	w.(http.Flusher).Flush()
	if c.BreaksOff {
		panic(http.ErrAbortHandler)
	}
	w.Header().Set(http.TrailerPrefix+"X-Sum", "7")
}

func drawTransfer(t *rapid.T) *transfer {
	oneOf := func(name string, all ...string) string { return rapid.SampledFrom(all).Draw(t, name) }
	return &transfer{
		Client: oneOf("client", "h1", "h2", "h3"), Backend: oneOf("backend", "http1", "http2"),
		Filters: oneOf("filters", "", "blocks: {}", "reads: {}", "cache: {}"),
		Disk:    oneOf("disk", "good", "cold", "full", "quota", "broken"),
		Up:      rapid.SampledFrom([]int{0, 1_500_000, 1, 65_535, 65_536, 131_072, 300_000}).Draw(t, "up"),
		Down:    rapid.SampledFrom([]int{10 << 20, 1, 700_000}).Draw(t, "down"),
		Start:   rapid.IntRange(0, 9999).Draw(t, "start"), HasLengths: rapid.Bool().Draw(t, "lengths"),
		Retries: rapid.Bool().Draw(t, "retries"), BreaksOff: rapid.IntRange(0, 3).Draw(t, "end") == 3,
	}
}

func TestBuffersPassEveryByteWhateverTheDiskDoes(t *testing.T) {
	t.Parallel()
	var transfers sync.Map
	s := startDualBackend(t, func(w http.ResponseWriter, r *http.Request) {
		c, _ := transfers.Load(r.URL.Path)
		c.(*transfer).ServeHTTP(w, r)
	})
	pass := func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }
	d, document := newFaultySpool(t), listenerTLS("", s.Listener.Addr().String())
	l := startLabH3(t, labOptions{spool: d, stock: true, filters: map[string]l7.Filter{
		"blocks": {Blocking: true, RequestBody: pass, ResponseBody: pass}, "reads": {ReadBody: 100_000},
		"again": {Cacheable: true, RetryStatus: func(*l7.Session, *l7.Response) bool { return true }},
	}}, document)
	clients, number := l.clientsOfAllVersions(), 0
	rapid.Check(t, func(t *rapid.T) {
		c, limits := drawTransfer(t), ""
		number++
		path := fmt.Sprint("/", number)
		transfers.Store(path, c)
		d.isCold.Store(c.Disk == "cold")
		d.isBroken.Store(c.Disk == "broken")
		d.writesLeft.Store(1 << 30)
		switch c.Disk {
		case "full":
			d.writesLeft.Store(rapid.Int64Range(0, 30).Draw(t, "room"))
		case "quota":
			limits = "\nlimits: { buffer: 4MiB }"
		}
		filters := strings.TrimPrefix(c.Filters+", again: {}", ", ")
		l.configure(strings.NewReplacer("app: { ", "app: { buffer: true, protocol: "+c.Backend+", ",
			"pool: app", "pool: app, retry: { budget: 100% }, filters: ["+filters+"]",
			"https,", "https, http3: true,").Replace(document) + limits)
		r, _ := http.NewRequest("GET", "https://"+l.addr+path, nil)
		if c.Up > 0 {
			r.Method, r.Body = "PUT", io.NopCloser(bytes.NewReader(noiseBytes()[c.Start:][:c.Up]))
		}
		if c.HasLengths {
			r.ContentLength = int64(c.Up)
		}
		c.check(t, l.lab, clients[c.Client], r)
		if c.wrong.Load() {
			t.Fatal("the backend got a wrong body")
		}
		l.awaitEmptySpool()
	})
}

func (c *transfer) check(t *rapid.T, l *lab, client *http.Client, r *http.Request) {
	fits, mayBreak := c.Disk == "good" || c.Disk == "cold", c.BreaksOff || c.Disk == "broken"
	res, err := client.Do(r)
	if err != nil && mayBreak {
		return
	} else if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	overflows := !fits && c.Up > spool.MaxMemory
	switch lacksLength := !c.HasLengths || c.Filters == "blocks: {}"; {
	case res.StatusCode == 503 && overflows && lacksLength && c.attempts.Load() == 0:
		return
	case res.StatusCode == 502 && (mayBreak || overflows && c.Retries):
		return
	case res.StatusCode != 200:
		t.Fatalf("status %d", res.StatusCode)
	}
	overflowed := l.count("lbd_buffer_overflows_total")
	if fits { // the backend becomes free although the client reads nothing
		l.await(func() bool { return c.sent.Load() && l.active() == 0 })
	}
	got, err := io.ReadAll(res.Body)
	switch {
	case !bytes.HasPrefix(noiseBytes()[c.Start:], got):
		t.Fatal("the client got wrong bytes")
	case err != nil && !mayBreak:
		t.Fatalf("%v after %d bytes", err, len(got))
	case err == nil && (c.BreaksOff || len(got) != c.Down):
		t.Fatalf("%d bytes look like a complete response", len(got))
	case err == nil && !c.HasLengths && res.Trailer.Get("X-Sum") != "7":
		t.Fatal("the trailer is lost")
	case fits && l.count("lbd_buffer_overflows_total") != overflowed:
		t.Fatal("an overflow was counted")
	}
}

func TestTheStatisticsTellSlowClientsFromSlowBackends(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startOrigin(t, func(c *peer) { c.readAll() }).addr))
	for _, sent := range []string{"", "a", "ab"} {
		l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n" + sent)
	}
	l.await(func() bool { return l.active() == 3 })
	l.advance(3 * time.Second)
	if got := l.proxy.Stats().Overloads; len(got) != 1 || got[0].SlowClients != 2 || got[0].Unanswered != 1 {
		t.Errorf("got %+v, want two slow clients and one unanswered request", got)
	}
}

func TestACollectedUploadGoesToTheBackendsOfTheLatestReload(t *testing.T) {
	t.Parallel()
	removed := startBackend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(410) })
	added := startBackend(t, echoWholeBody)
	for _, document := range []func(backend string) string{
		func(backend string) string { return withPoolKeys("buffer: true", pool(backend)) },
		func(backend string) string { return routed("filters: [f: {}]", backend) },
	} {
		l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": {ReadBody: 10}}}, document(removed))
		c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
		c.head()
		l.reload(document(added))
		c.send("ab").response().want(t, "200", "ab")
	}
}

func TestAMirrorGetsABufferedUploadOfItsLargestSize(t *testing.T) {
	t.Parallel()
	var copied atomic.Int64
	shadow := startBackend(t, func(_ http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		copied.Store(n)
	})
	document := strings.ReplaceAll(mirrorConfig(startBackend(t, echoWholeBody), shadow), "backends:", "buffer: true, backends:")
	l, body := startLab(t, labOptions{filters: mirrorFilters}, document), strings.Repeat("X", engine.MaxCopyBody)
	l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", len(body), body)).response().want(t, "200", body)
	l.await(func() bool { return copied.Load() == engine.MaxCopyBody })
}
