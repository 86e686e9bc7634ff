package proxy

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// cacheFilter is the filter cache with the defaults of its settings.
func cacheFilter(edit func(*stock.CacheSettings)) l7.Filter {
	s := &stock.CacheSettings{StaleError: 10 * time.Minute, MaxObject: 1 << 30, Status: true}
	if edit != nil {
		edit(s)
	}
	return stock.Extend(l7.Filter{Name: "cache"}, stock.Extras{Cache: s})
}

// cached is a lab whose route has the filter cache, among others.
func cached(t testing.TB, o labOptions, names []string, backends ...string) *lab {
	t.Helper()
	if o.filters == nil {
		o.filters = map[string]l7.Filter{}
	}
	if _, ok := o.filters["cache"]; !ok {
		o.filters["cache"] = cacheFilter(nil)
	}
	return startLab(t, o, "cache: { memory: 64MiB }\nworkers: { processes: 1 }\n"+routeWithFilters(names, backends...))
}

// numbered is a backend that numbers its responses, each of which has these lines and a
// body.
func numbered(t testing.TB, lines, body string) (*origin, *atomic.Int64) {
	n := new(atomic.Int64)
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nX-Number: %d\r\n%sContent-Length: %d\r\n\r\n", n.Add(1), lines, len(body)))
			if !strings.HasPrefix(head, "HEAD ") {
				c.send(body)
			}
		}
	}), n
}

// has compares a field. Of a remaining lifetime only the sign counts, because it falls while the
// test runs.
func (r response) has(t testing.TB, name, want string) {
	t.Helper()
	if got := field(r.head, name); lifetime.ReplaceAllString(got, "$1") != lifetime.ReplaceAllString(want, "$1") {
		t.Errorf("%s is %q, want %q\n%s", name, got, want, r.head)
	}
}

var lifetime = regexp.MustCompile(`(ttl=-?)[0-9]+`)

func TestAFreshResponseIsServedFromTheCache(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nETag: \"1\"\r\n", "hello")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	r := c.get("/a")
	r.want(t, "200", "hello")
	r.has(t, "cache-status", "edge; fwd=uri-miss; ttl=60; stored")
	r = c.get("/a")
	r.want(t, "200", "hello")
	r.has(t, "cache-status", "edge; hit; ttl=60")
	if field(r.head, "age") == "" {
		t.Errorf("no Age\n%s", r.head)
	}
	r.has(t, "x-number", "1")
	c.get("/b").want(t, "200", "hello")
	if asked.Load() != 2 {
		t.Errorf("the backend got %d requests, want 2", asked.Load())
	}
}

func TestStoredResponsesAnswerHeadConditionsAndRanges(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nETag: \"1\"\r\nContent-Type: text/plain\r\n", "0123456789")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/").want(t, "200", "0123456789")
	for _, test := range []struct{ method, fields, status, body, name, value string }{
		{"GET", "If-None-Match: \"1\"", "304", "", "etag", `"1"`},
		{"GET", "If-None-Match: \"1\"", "304", "", "content-length", ""}, // the HTTP/2 client of Go would expect a body
		{"GET", "If-None-Match: \"2\"", "200", "0123456789", "content-length", "10"},
		{"GET", "Range: bytes=2-4", "206", "234", "content-range", "bytes 2-4/10"},
		{"GET", "Range: bytes=-3", "206", "789", "content-range", "bytes 7-9/10"},
		{"GET", "Range: bytes=20-", "416", "", "content-range", "bytes */10"},
		{"GET", "Range: bytes=2-4\r\nIf-Range: \"2\"", "200", "0123456789", "content-length", "10"},
	} {
		r := c.send(test.method + " / HTTP/1.1\r\nHost: a.example\r\n" + test.fields + "\r\n\r\n").response()
		r.want(t, test.status, test.body)
		r.has(t, test.name, test.value)
	}
	r := c.send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=20-\r\n\r\n").response()
	r.has(t, "cache-control", "") // a cache in front must not store the 416
	r.has(t, "etag", "")
	head := c.send("HEAD / HTTP/1.1\r\nHost: a.example\r\n\r\n").head()
	if !strings.HasPrefix(head, "HTTP/1.1 200 OK\n") || field(head, "content-length") != "10" {
		t.Errorf("HEAD: %s", head)
	}
	r = c.send("GET / HTTP/1.1\r\nHost: a.example\r\nRange: bytes=0-1,8-9\r\n\r\n").response()
	_, boundary, _ := strings.Cut(field(r.head, "content-type"), "boundary=")
	part := "\r\n--" + boundary + "\r\nContent-Type: text/plain\r\nContent-Range: bytes "
	r.want(t, "206", part+"0-1/10\r\n\r\n01"+part+"8-9/10\r\n\r\n89\r\n--"+boundary+"--\r\n")
	if asked.Load() != 1 {
		t.Errorf("the backend got %d requests, want 1", asked.Load())
	}
}

// pattern is a body of n bytes in which no piece can take the place of another.
func pattern(n int) string {
	b := make([]byte, 0, n+8)
	var number [4]byte
	for i := uint32(0); len(b) < n; i++ {
		binary.BigEndian.PutUint32(number[:], i)
		b = hex.AppendEncode(b, number[:])
	}
	return string(b[:n])
}

func TestBodiesOfAnySizeAreStoredAndServed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, size := range []int{0, 1, 16 << 10, 256 << 10, 3<<20 + 17} {
		for _, framing := range []string{"length", "chunked"} {
			t.Run(fmt.Sprint(size, " ", framing), func(t *testing.T) {
				body := pattern(size)
				o := startOrigin(t, func(c *peer) {
					c.request()
					if framing == "length" {
						c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: %d\r\n\r\n%s", size, body))
						return
					}
					c.send("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n")
					if size > 0 {
						c.send(fmt.Sprintf("%x\r\n%s\r\n", size, body))
					}
					c.send("0\r\n\r\n")
				})
				l := cached(t, labOptions{}, []string{"cache"}, o.addr)
				c := l.dial()
				c.get("/").want(t, "200", body)
				r := c.get("/")
				r.want(t, "200", body)
				r.has(t, "content-length", fmt.Sprint(size))
				if o.conns.Load() != 1 {
					t.Errorf("the backend got %d requests, want 1", o.conns.Load())
				}
			})
		}
	}
}

// Filters before the cache shape what is served, filters after it what is stored.
func TestThePlaceOfTheCacheAmongTheFilters(t *testing.T) {
	t.Parallel()
	var outer, inner atomic.Int64
	count := func(n *atomic.Int64, name string) l7.Filter {
		return l7.Filter{
			Cacheable: true,
			Request:   func(*l7.Session) (*l7.Response, error) { n.Add(1); return nil, nil },
			Upstream:  func(_ *l7.Session, r *l7.Request) error { r.Header.Add("X-Path", name); return nil },
			Response: func(_ *l7.Session, r *l7.Response) error {
				r.Header.Add("X-Way", fmt.Sprint(name, n.Load()))
				return nil
			},
			ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) {
				return []byte(strings.ReplaceAll(string(p), "o", name)), nil
			},
		}
	}
	paths := make(chan string, 10)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			paths <- field(head, "x-path")
			c.send("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 3\r\n\r\nfoo")
		}
	})
	l := cached(t, labOptions{filters: map[string]l7.Filter{"outer": count(&outer, "0"), "inner": count(&inner, "o1")}},
		[]string{"outer", "cache", "inner"}, o.addr)
	c := l.dial()
	for i := range 3 {
		r := c.get("/")
		r.want(t, "200", "f0101")
		r.has(t, "x-way", fmt.Sprintf("o11|0%d", i+1))
	}
	if got := <-paths; got != "0|o1" || inner.Load() != 1 {
		t.Errorf("the backend got the edits %q, and the inner filter ran %d times", got, inner.Load())
	}
}

func TestTheAccessLogAndMetricsShowTheCache(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for range 3 {
		c.get("/")
	}
	c.send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response().has(t, "cache-status", "edge; fwd=method")
	for l.proxy.Stats().Requests > 0 {
	}
	got := map[string]float64{}
	for _, s := range l.proxy.Stats().Samples {
		if strings.HasPrefix(string(s.Name), "lbd_cache_") {
			got[string(s.Name)+" "+strings.Join(s.Labels[max(0, len(s.Labels)-1):], "")] = s.Value
		}
	}
	for name, want := range map[string]float64{"lbd_cache_requests_total hit": 2, "lbd_cache_requests_total miss": 1,
		"lbd_cache_requests_total pass":      1,
		"lbd_cache_response_bytes_total hit": 10, "lbd_cache_fetches_total stored": 1, "lbd_cache_reasons_total method": 1} {
		if got[name] != want {
			t.Errorf("%s is %v, want %v", name, got[name], want)
		}
	}
}

// Two proxies stand for two worker processes.
func TestWorkersShareTheCache(t *testing.T) {
	t.Parallel()
	document, err := config.Parse([]byte("cache: { memory: 64MiB }\n"+pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	memory, err := cache.OpenMemory(document, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	if kept, err := cache.OpenMemory(document, memory); kept != memory {
		t.Fatalf("a memory of the right size is not kept: %v", err)
	}
	o, asked := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	for range 2 {
		l := cached(t, labOptions{cache: memory}, []string{"cache"}, o.addr)
		l.dial().get("/").want(t, "200", "hello")
	}
	if asked.Load() != 1 {
		t.Errorf("the backend got %d requests, want 1", asked.Load())
	}
	document.Cache.Memory *= 2
	document.Workers.Processes = 2
	if got := cache.OwnCacheSize(document); got != 64<<20 {
		t.Errorf("without a shared memory, each of 2 workers has %d bytes of 128 MiB", got)
	}
	larger, err := cache.OpenMemory(document, memory)
	if err != nil || larger == memory {
		t.Fatalf("a memory of another size is kept: %v", err)
	}
	larger.Close()
}
