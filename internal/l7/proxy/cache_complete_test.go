package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// These tests are not parallel: they fill the cache, and a loop that pauses for cachestore.LeaseTime loses its slices.

// dynamicOrigin is a backend whose bodies differ in each response, and have no validator. The path begins
// with the size in KiB, and has "chunked" for a response without a length.
func dynamicOrigin(t testing.TB) string {
	var n atomic.Int64
	return startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		size, number := 0, n.Add(1)
		fmt.Sscanf(r.URL.Path, "/%d", &size)
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("X-Number", fmt.Sprint(number))
		if !strings.Contains(r.URL.Path, "chunked") {
			w.Header().Set("Content-Length", fmt.Sprint(size<<10))
		}
		io.WriteString(w, dynamicBody(fmt.Sprint(number), size))
	})
}

func dynamicBody(number string, kib int) string {
	return strings.Repeat(fmt.Sprintf("%08s", number), kib<<7)
}

// download is a response of which the client has read only the head.
type download struct {
	*peer
	head string
	kib  int
}

func (l *lab) beginDownload(kib int, name string) download {
	c := l.dial()
	c.Conn.(*net.TCPConn).SetReadBuffer(64 << 10)
	c.send(fmt.Sprintf("GET /%d/%s HTTP/1.1\r\nHost: a.example\r\n\r\n", kib, name))
	return download{c, c.head(), kib}
}

func (d download) complete(t testing.TB) {
	t.Helper()
	d.SetDeadline(time.Now().Add(3 * patience))
	var got string
	if field(d.head, "content-length") == "" {
		got, _ = d.chunks()
	} else {
		got = d.body(d.kib << 10)
	}
	if got != dynamicBody(field(d.head, "x-number"), d.kib) {
		t.Errorf("the client got %d of %d bytes, or wrong ones\n%s", len(got), d.kib<<10, d.head)
	}
}

// evictAll requests more responses than the memory holds, each twice.
func (l *lab) evictAll() {
	c := l.dial()
	for i := range 2 * 70 {
		c.SetDeadline(time.Now().Add(patience))
		c.get(fmt.Sprint("/1024/other", i/2))
	}
}

// wantNoShares waits until the shares of all clients are free.
func (l *lab) wantNoShares() {
	l.t.Helper()
	m := &l.proxy.cache.Memory
	if !poll.Until(patience, time.Millisecond, func() bool {
		return m.Pinned.Total.Load()|m.Abandoned.Total.Load()|m.Refreshes.Total.Load() == 0
	}) {
		l.t.Errorf("%d segments, %d fetches and %d refreshes still count",
			m.Pinned.Total.Load(), m.Abandoned.Total.Load(), m.Refreshes.Total.Load())
	}
}

func TestEvictionCutsNoResponseThatHasBegun(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	l := cached(t, labOptions{threads: 2}, []string{"cache"}, dynamicOrigin(t))
	l.dial().get("/7000/stored")
	slow := []download{l.beginDownload(7000, "stored"), l.beginDownload(7000, "first"), l.beginDownload(7000, "chunked")}
	l.evictAll()
	for _, d := range slow {
		d.complete(t)
	}
	l.wantNoShares()
}

// One client cannot pin the whole memory: above its share, its responses come from the backend.
func TestSlowResponsesOfOneClientLeaveMemoryForOthers(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	l := cached(t, labOptions{}, []string{"cache"}, dynamicOrigin(t))
	var slow []download
	for i := range 24 {
		slow = append(slow, l.beginDownload(7000, fmt.Sprint(i)))
	}
	if !slices.ContainsFunc(slow, func(d download) bool { return strings.Contains(field(d.head, "cache-status"), "detail=full") }) {
		t.Error("168 MB of slow responses have all come from a cache of 64 MiB")
	}
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	other := newPeer(t, conn)
	if !poll.Until(patience/3, 10*time.Millisecond, func() bool {
		return strings.Contains(field(other.get("/300/new").head, "cache-status"), "hit")
	}) {
		t.Fatalf("the response of another client is not stored: %d segments are pinned, %+v",
			l.proxy.cache.Memory.Pinned.Total.Load(), l.proxy.cache.Memory.Store.Stats())
	}
	for _, d := range slow {
		d.complete(t)
	}
	l.wantNoShares()
}

func TestAResponseCompletesIfTheMemoryBecomesFull(t *testing.T) {
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	body := pattern(5<<20) + "end"
	c := l.dial().send(asking)
	o.say <- fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: %d\r\n\r\n%s", len(body), body[:100])
	c.head()
	w := l.proxy.cache.Memory.Store.NewWriter()
	for i, full := 0, 0; full < 20; i++ { // open fetches keep their segments
		fill, _ := w.Begin(fmt.Append(nil, "http://filler/", i), time.Now())
		defer fill.Break()
		if fill.Head(nil, cachestore.Meta{Length: 1 << 20}) != nil {
			full++
			time.Sleep(5 * time.Millisecond) // the maintenance prepares further segments
		}
	}
	go func() { o.say <- body[100:] }()
	if got := c.body(len(body)); got != body || len(o.requests) != 1 {
		t.Errorf("after %d fetches the client got %s", len(o.requests), shorten(got))
	}
}

func TestTheSlicesOfAResponseComeFromOneBackend(t *testing.T) {
	body := pattern(4 << 20)
	var backends []string
	for i := range 3 {
		backends = append(backends, startFileServer(t, body, fmt.Sprintf(`"%d"`, i)).addr)
	}
	c := cached(t, labOptions{}, []string{"cache"}, backends...).dial()
	c.getRange("1000-").want(t, "206", body[1000:])
	c.send("GET /probed HTTP/1.1\r\nHost: a.example\r\nRange: bytes=0-1\r\n\r\n").response().want(t, "206", body[:2])
	c.get("/probed").want(t, "200", body)
}

// The backend marks the later slices as private: they reach their client, and no other.
func TestSlicesThatMayNotBeStoredReachOnlyTheirClient(t *testing.T) {
	body := pattern(4 << 20)
	var private atomic.Int64
	c := cached(t, labOptions{}, []string{"cache"}, startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		if got := r.Header.Get("Range"); got != slice(0) && got != slice(1) {
			w.Header().Set("Cache-Control", "private")
			private.Add(1)
		}
		w.Header().Set("ETag", `"1"`)
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(body))
	})).dial()
	c.getRange("10-").want(t, "206", body[10:])
	before := private.Load()
	c.getRange("600000-600009").want(t, "206", body[600000:600010])
	if private.Load() == before {
		t.Error("a private slice was served from the cache")
	}
}

func TestTheRangeAndConditionsOfAClientApplyToResponsesThatAreNotStored(t *testing.T) {
	modified := time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)
	c := cached(t, labOptions{}, []string{"cache"}, startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "private")
		w.Header().Set("ETag", `"1"`)
		http.ServeContent(w, r, "a.txt", modified, strings.NewReader("0123456789"))
	})).dial()
	for i, test := range []struct{ fields, status, body string }{
		{`If-None-Match: "1"`, "304", ""},
		{`If-None-Match: "2"`, "200", "0123456789"},
		{"If-Modified-Since: " + modified.Format(http.TimeFormat), "304", ""},
		{"Range: bytes=0-", "206", "0123456789"},
		{"Range: bytes=2-4", "206", "234"},
		{"Range: bytes=0-\r\nIf-Range: \"2\"", "200", "0123456789"},
	} {
		c.send(fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a.example\r\n%s\r\n\r\n", i, test.fields)).response().want(t, test.status, test.body)
	}
}

func TestA304ThatMayNotBeStoredReachesItsClientOnly(t *testing.T) {
	o, _ := scripted(t, message("200 OK", "Cache-Control: public, no-cache\r\nETag: \"1\"\r\n", "style"),
		"HTTP/1.1 304 Not Modified\r\nCache-Control: private\r\nSet-Cookie: sid=renewed\r\n\r\n", message("200 OK", "", "again"))
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	c.get("/")
	r := c.get("/")
	r.want(t, "200", "style")
	r.has(t, "set-cookie", "sid=renewed")
	r.has(t, "cache-control", "private")
	c.get("/").has(t, "set-cookie", "")
}

func TestOneFetchServesAllThatWaitedEvenIfItIsStale(t *testing.T) {
	o := startStepped(t)
	l := cached(t, labOptions{threads: 2}, []string{"cache"}, o.addr)
	var clients []*peer
	for range 6 {
		clients = append(clients, l.dial().send(asking))
	}
	poll.Until(patience, time.Millisecond, func() bool {
		return l.proxy.cache.Threads[0].Counts.Waiting.Load()+l.proxy.cache.Threads[1].Counts.Waiting.Load() == 6
	})
	o.say <- message("200 OK", "Cache-Control: max-age=1\r\nAge: 2\r\n", "the end")
	for _, c := range clients {
		c.response().want(t, "200", "the end")
	}
}

// The date of a file proves nothing about the bytes of two compressions.
func TestCompressedCopiesAreNotJoined(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n"
	for _, validator := range []string{"Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\r\n", "ETag: \"1\"\r\n\r\n"} {
		o := startStepped(t)
		c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial().send(asking)
		o.say <- head + validator + "3\r\nabc\r\n"
		c.head()
		c.body(len("3\r\nabc\r\n"))
		o.say <- ""
		c.wantClosed(t)
	}
}

func TestARelayedResponseContinuesBehindASmallWindow(t *testing.T) {
	body := pattern(1 << 20)
	o, _ := numbered(t, "Cache-Control: private\r\n", body)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	client := &http.Client{
		Timeout: patience, Transport: &http.Transport{Protocols: protocols, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 8 << 10}},
	}
	defer client.CloseIdleConnections()
	for i := range 3 {
		res, err := client.Get(fmt.Sprintf("http://%s/%d", l.addr, i))
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(res.Body)
		res.Body.Close()
		if string(got) != body {
			t.Fatalf("got %d of %d bytes: %v", len(got), len(body), err)
		}
	}
}

func TestTheFetchesThatAClientLeavesAreBounded(t *testing.T) {
	for _, head := range []string{"", "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 9\r\n\r\nhalf"} {
		var open atomic.Int64
		began := make(chan bool, 100)
		o := startOrigin(t, func(c *peer) {
			c.request()
			open.Add(1)
			c.send(head)
			began <- true
			c.SetDeadline(time.Now().Add(3 * patience))
			io.Copy(io.Discard, c.Conn)
			open.Add(-1)
		})
		l := cached(t, labOptions{}, []string{"cache"}, o.addr)
		for i := range 20 {
			c := l.dial().send(fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a.example\r\n\r\n", i))
			<-began
			c.Conn.(*net.TCPConn).SetLinger(0)
			c.Close()
		}
		if !poll.Until(patience, time.Millisecond, func() bool { return open.Load() == cache.AbandonedShare }) {
			t.Errorf("%d fetches continue, want %d", open.Load(), cache.AbandonedShare)
		}
	}
}

func TestTheRefreshesOfAClientAreBounded(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != "" && field(head, "if-none-match") == ""; head = c.request() {
			c.send(message("200 OK", "Cache-Control: max-age=1, stale-while-revalidate=600\r\nAge: 5\r\nETag: \"1\"\r\n", "old"))
		}
		io.Copy(io.Discard, c.Conn)
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for i := range 4 * cache.RefreshShare {
		c.get(fmt.Sprint("/", i/2)).want(t, "200", "old")
	}
	if got := l.proxy.cache.Memory.Refreshes.Total.Load(); got != cache.RefreshShare {
		t.Errorf("%d refreshes are in progress, want %d", got, cache.RefreshShare)
	}
}
