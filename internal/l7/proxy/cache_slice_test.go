package proxy

import (
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// fileServer is a backend that serves one file with ranges, as net/http does.
type fileServer struct {
	addr string
	mu   sync.Mutex
	body string
	etag string
	got  []string // the Range fields
}

func startFileServer(t testing.TB, body, etag string) *fileServer {
	s := &fileServer{body: body, etag: etag}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.addr = ln.Addr().String()
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.mu.Lock()
		body, etag := s.body, s.etag
		s.got = append(s.got, r.Header.Get("Range"))
		s.mu.Unlock()
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("ETag", etag)
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(body))
	})}
	go server.Serve(ln)
	t.Cleanup(func() { server.Close() })
	return s
}

func (s *fileServer) change(body, etag string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.body, s.etag = body, etag
}

// ranges returns the Range fields since the last call.
func (s *fileServer) ranges() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	got := s.got
	s.got = nil
	return got
}

func (p *peer) getRange(ranges string) response {
	return p.send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=" + ranges + "\r\n\r\n").response()
}

// slice is the Range of the n-th slice.
func slice(n int) string {
	return fmt.Sprintf("bytes=%d-%d", n*cachestore.SliceSize, (n+1)*cachestore.SliceSize-1)
}

func TestARangeOfALargeFileFetchesItsSlicesOnly(t *testing.T) {
	t.Parallel()
	const size = 3 << 20
	body := pattern(size)
	o := startFileServer(t, body, `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	last := size / cachestore.SliceSize
	for _, test := range []struct {
		ranges   string
		from, to int
		fetched  []string
	}{
		{"1000000-1000099", 1000000, 1000100, []string{slice(3)}},
		{"1000050-1000199", 1000050, 1000200, nil},
		{"1000000-1100000", 1000000, 1100001, []string{slice(4)}},
		{"-50", size - 50, size, []string{fmt.Sprintf("bytes=%d-%d", last*cachestore.SliceSize, size-1)}},
	} {
		r := c.getRange(test.ranges)
		r.want(t, "206", body[test.from:test.to])
		r.has(t, "content-range", fmt.Sprintf("bytes %d-%d/%d", test.from, test.to-1, size))
		if got := o.ranges(); !slices.Equal(got, test.fetched) {
			t.Errorf("%s: the backend got %q, want %q", test.ranges, got, test.fetched)
		}
	}
	c.get("/").want(t, "200", body)
	if got := o.ranges(); !slices.Equal(got, []string{""}) {
		t.Errorf("the whole file: the backend got %q, want one request without a range", got)
	}
	c.get("/").want(t, "200", body)
	if got := o.ranges(); len(got) != 0 {
		t.Errorf("the backend got %q for a stored file", got)
	}
}

// Caddy 2.6 and Express compress a range, and keep the Content-Range of the plain file.
func TestRangesThatTheBackendCompressesSeparatelyAreNotJoined(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	body := pattern(1 << 20)
	o := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		plain := httptest.NewRecorder()
		http.ServeContent(plain, r, "", time.Time{}, strings.NewReader(body))
		if r.Header.Get("Range") != "" {
			w.Header().Set("Content-Range", plain.Header().Get("Content-Range"))
		}
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("ETag", `"1"`)
		w.Header().Set("Content-Encoding", "gzip")
		w.WriteHeader(plain.Code)
		w.(http.Flusher).Flush() // no Content-Length
		z := gzip.NewWriter(w)
		plain.Body.WriteTo(z)
		z.Close()
	}))
	t.Cleanup(o.Close)
	l := cached(t, labOptions{}, []string{"cache"}, o.Listener.Addr().String())
	for _, test := range []struct{ field, want string }{{"Range: bytes=100-1999\r\n", body[100:2000]}, {"", body}} {
		r := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Encoding: gzip\r\n" + test.field + "\r\n").response()
		z, err := gzip.NewReader(strings.NewReader(r.body))
		if err != nil {
			t.Fatalf("%q: %v", test.field, err)
		}
		if got, err := io.ReadAll(z); err != nil || string(got) != test.want {
			t.Errorf("%q: got %d bytes and error %v, want %d bytes", test.field, len(got), err, len(test.want))
		}
	}
}

func TestTheEndOfAnUnknownFileFetchesTwoSlices(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	body := pattern(size)
	o := startFileServer(t, body, `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	l.dial().getRange("-50").want(t, "206", body[size-50:])
	last := fmt.Sprintf("bytes=%d-%d", size/cachestore.SliceSize*cachestore.SliceSize, size-1)
	if got := o.ranges(); !slices.Equal(got, []string{slice(0), last}) {
		t.Errorf("the backend got %q", got)
	}
}

func TestOneFetchServesAllClientsOfASlice(t *testing.T) {
	t.Parallel()
	body := pattern(1 << 20)
	o := startFileServer(t, body, `"1"`)
	for _, threads := range []int{1, 3} {
		l := cached(t, labOptions{threads: threads}, []string{"cache"}, o.addr)
		var clients []*peer
		for range 30 {
			clients = append(clients, l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=300000-600000\r\n\r\n"))
		}
		for _, c := range clients {
			c.response().want(t, "206", body[300000:600001])
		}
		if got := o.ranges(); !slices.Equal(got, []string{slice(1), slice(2)}) {
			t.Errorf("%d threads: the backend got %q", threads, got)
		}
	}
}

// A request loads a missing slice before its head, and so notices the new version in time.
func TestSlicesOfTwoVersionsNeverMix(t *testing.T) {
	t.Parallel()
	old, now := pattern(1<<20), strings.Repeat("n", 1<<20)
	o := startFileServer(t, old, `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	l.dial().getRange("0-9").want(t, "206", old[:10])
	o.change(now, `"2"`)
	l.dial().getRange("0-600000").want(t, "206", now[:600001])
}

// A long range loads its slices after the head. Its client must notice a new version.
func TestALongRangeEndsEarlyIfTheVersionChanges(t *testing.T) {
	t.Parallel()
	old := pattern(4 << 20)
	l := cached(t, labOptions{}, []string{"cache"}, startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		body, etag := strings.Repeat("n", len(old)), `"2"`
		if got := r.Header.Get("Range"); got == slice(0) || got == slice(1) {
			body, etag = old, `"1"`
		}
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("ETag", etag)
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(body))
	}))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=1-\r\n\r\n")
	c.head()
	if got := c.readAll(); len(got) > 2*cachestore.SliceSize || !strings.HasPrefix(old[1:], strings.TrimSuffix(got, "<reset>")) {
		t.Errorf("got %s, want a part of the old version", shorten(got))
	}
}

func TestALongRangeOutlivesItsPool(t *testing.T) {
	t.Parallel()
	const trusting = "{ match: { path: /x }, filters: [user], pool: green }, "
	const routes = trusting + "{ filters: [cache], pool: green }"
	body := pattern(4 << 20)
	serve := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=60")
		w.Header().Set("ETag", `"1"`)
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(body))
	}
	for name, deploy := range map[string]func(*lab, blueGreen){
		"deleted": func(l *lab, b blueGreen) {
			l.reload(b.withoutBlue(routes))
			l.proxy.SetState(state.State{})
		},
		"deleted, and the route has a new filter": func(l *lab, b blueGreen) {
			l.reload(b.withoutBlue(trusting + "{ filters: [request_id, cache], pool: green }"))
			l.proxy.Stats() // closes the deleted pools that nobody needs
		},
		"drained": func(l *lab, b blueGreen) {
			l.reload(b.document("", routes, ""))
			l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: {Drain: true}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			asked, deployed := make(chan bool, 1), make(chan bool)
			blue := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("Range") == slice(2) {
					asked <- true
					<-deployed
				}
				serve(w, r)
			})
			green := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("Authorization") != "" {
					t.Error("the new pool got the client's value of a field that it trusts")
				}
				serve(w, r)
			})
			b := blueGreen{blue, green}
			o := labOptions{stock: true, filters: map[string]l7.Filter{"user": {Identity: []string{"authorization"}}}}
			l := startLab(t, o, b.document("", trusting+"{ filters: [cache], pool: blue }", ""))
			c := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nAuthorization: forged\r\nRange: bytes=1-\r\n\r\n")
			c.head()
			got := c.body(2*cachestore.SliceSize - 1)
			<-asked
			deploy(l, b)
			close(deployed)
			got += c.body(len(body) - 1 - len(got))
			if got != body[1:] {
				t.Errorf("got %d bytes of %d", len(got), len(body)-1)
			}
		})
	}
}

// A client that requests the whole gets the new version instead of a part of the old one.
func TestMissingSlicesOfAnOldVersionCutNoResponse(t *testing.T) {
	t.Parallel()
	old, now := pattern(1<<20), strings.Repeat("n", 1<<20)
	o := startFileServer(t, old, `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	l.dial().getRange("0-9").want(t, "206", old[:10])
	o.change(now, `"2"`)
	l.dial().get("/").want(t, "200", now)
}

func TestRangesPassIfTheirResponseCannotBeStoredInParts(t *testing.T) {
	t.Parallel()
	body := pattern(1 << 20)
	o := startFileServer(t, body, `W/"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.getRange("5-9").want(t, "206", body[5:10])
	if got := o.ranges(); !slices.Equal(got, []string{slice(0), "bytes=5-9"}) {
		t.Errorf("the backend got %q first", got)
	}
	r := c.getRange("5-9")
	r.want(t, "206", body[5:10])
	r.has(t, "cache-status", "edge; fwd=bypass; detail=range")
	if got := o.ranges(); !slices.Equal(got, []string{"bytes=5-9"}) {
		t.Errorf("the backend got %q then", got)
	}
	c.get("/").want(t, "200", body)
	c.getRange("5-9").want(t, "206", body[5:10])
	if got := o.ranges(); !slices.Equal(got, []string{""}) {
		t.Errorf("the backend got %q for the whole", got)
	}
}

func TestARangeBehindTheEndIsNotStored(t *testing.T) {
	t.Parallel()
	o := startFileServer(t, "0123456789", `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	if r := c.getRange("900000-"); !strings.HasPrefix(r.status, "HTTP/1.1 416") {
		t.Errorf("status %s", r.status)
	}
	c.get("/").want(t, "200", "0123456789")
}

// The files need twice the memory of the cache, and the backend sends no ranges: a response
// whose slices were evicted is fetched again before a client gets its head.
func TestEvictedSlicesCutNoResponse(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	body := pattern(3 << 20)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "Cache-Control: max-age=60\r\nETag: \"1\"\r\n", body))
		}
	})
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	next := rand.New(rand.NewPCG(1, 2))
	for range testenv.Amount(200, 60) {
		if r := c.get(fmt.Sprint("/", next.IntN(40))); r.body != body {
			t.Fatalf("got %d bytes, want %d\n%s", len(r.body), len(body), r.head)
		}
	}
}

// The backend ignores the Range of the first request. This client gets its range of the whole
// response as soon as the fetch arrives there.
func TestARangeWaitsForAFetchOfTheWhole(t *testing.T) {
	t.Parallel()
	body := pattern(1 << 20)
	o := startStepped(t)
	c := cached(t, labOptions{}, []string{"cache"}, o.addr).dial()
	c.send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=900000-900009\r\n\r\n")
	<-o.requests
	o.say <- message("200 OK", "Cache-Control: max-age=60\r\n", body+"end")[:300000]
	head := c.head()
	if !strings.HasPrefix(head, "HTTP/1.1 206") {
		t.Fatalf("got %s", head)
	}
	o.say <- message("200 OK", "Cache-Control: max-age=60\r\n", body+"end")[300000:]
	if got := c.body(10); got != body[900000:900010] {
		t.Errorf("got %q, want %q", got, body[900000:900010])
	}
}
