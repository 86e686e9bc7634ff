package proxy

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

var carelessSeed = flag.Uint64("careless-seed", 0, "seed of TestCarelessFiltersLeakNothingBetweenRequests; 0 draws one")

// Each request has a mark, such as <000017>, which random filters write wherever they can. No client, backend or kept
// value may show another request's mark, all bodies must arrive whole, and the program's variables must stay unchanged.
func TestCarelessFiltersLeakNothingBetweenRequests(t *testing.T) {
	seed := cmp.Or(*carelessSeed, testenv.Seed())
	t.Logf("-careless-seed %d", seed)
	all := []habit{keeps, appends, editsInPlace, replaces, sharesValues}
	run := func(name string, habits ...habit) {
		seed++
		for round := range testenv.Amount[uint64](5, 1) {
			t.Run(name, func(t *testing.T) { startCarelessSite(t, rand.New(rand.NewPCG(seed, round)), habits).visit() })
		}
	}
	for _, h := range all {
		run(string(h), h, addsCookie)
	}
	run("mixed", all...)
}

// filler is the byte of which bodies mostly consist.
const filler = "~"

func fillerBody(label string, size int) string {
	return label + blank + strings.Repeat(filler, size) + label
}

// carelessRoute is a kind of route, which gets careless filters before and after its stock filter.
type carelessRoute struct {
	method, stock, target string
	status                int // unless a filter denies the request
}

var carelessRoutes = []carelessRoute{
	{"POST", "", "pool: h1", 200},
	{"POST", "", "pool: h2", 200},
	{"POST", "mirror: { pool: h2 }", "pool: h1", 200},
	{"POST", "", "handler", 200},
	{"GET", "", "pool: missing", 404},
	{"GET", "cache: {}", "pool: h1", 200},
	{"GET", "cache: {}", "pool: h2", 200},
	{"GET", "cache: {}", "pool: broken", 502},
	{"GET", "cache: {}", "files: DIR", 200},
	{"GET", "", "files: DIR", 200},
	{"GET", "", "respond: { file: page.txt }", 200},
	{"GET", "error_page: { file: page.txt }", "pool: broken", 502},
}

type carelessSite struct {
	t        *testing.T
	lab      *labH3
	program  carelessProgram
	size     int // the amount of filler in each body
	mayDeny  bool
	requests atomic.Int64
}

func startCarelessSite(t *testing.T, random *rand.Rand, habits []habit) *carelessSite {
	s := &carelessSite{t: t, size: []int{100, 5000, 40_000, 150_000}[random.IntN(4)], mayDeny: slices.Contains(habits, sharesValues)}
	s.program.programVariables = newProgramVariables()
	dir, page := t.TempDir(), []byte(fillerBody("", s.size))
	if err := os.WriteFile(dir+"/page.txt", page, 0o644); err != nil {
		t.Fatal(err)
	}
	o := labOptions{
		threads: 1 + random.IntN(2), stock: true, files: map[string][]byte{"page.txt": page},
		filters: map[string]l7.Filter{"handler": nethttp.Handler(nethttp.Proxy("h2"))},
	}
	draw := func(afterCache bool) (names []string) {
		for range 1 + random.IntN(2) {
			name := fmt.Sprint("f", len(o.filters))
			o.filters[name] = s.program.filter(random, habits, afterCache)
			names = append(names, name)
		}
		return names
	}
	routes := "routes:\n"
	for i, r := range carelessRoutes {
		filters, target := draw(false), strings.Replace(r.target, "DIR", dir, 1)
		if r.stock != "" {
			if r.caches() {
				omitBlockingUpstream(o.filters, filters)
			}
			filters = append(filters, r.stock)
		}
		filters = append(filters, draw(r.caches())...)
		if target == "handler" {
			filters, target = append(filters, target), ""
		}
		routes += fmt.Sprintf("  - { match: { host: r%d.example }, filters: [%s], %s }\n", i, strings.Join(filters, ", "), target)
	}
	s.lab = startLabH3(t, o, routes+fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] } } }
cache: { memory: 64MiB }
workers: { processes: 1 }
pools:
  h1: { backends: [%q] }
  h2: { backends: [%[1]q], protocol: http2 }
  missing: { backends: [%q] }
  broken: { backends: [%q] }
`, startDualBackend(t, s.serve).Listener.Addr(), startBackend(t, http.NotFound), startOrigin(t, respondWith("no HTTP\r\n\r\n")).addr))
	return s
}

func (r carelessRoute) caches() bool { return strings.HasPrefix(r.stock, "cache") }

// omitBlockingUpstream removes the one phase that a configuration may not have before `cache`.
func omitBlockingUpstream(filters map[string]l7.Filter, names []string) {
	for _, name := range names {
		if f := filters[name]; f.Blocking {
			f.Upstream = nil
			filters[name] = f
		}
	}
}

// serve is the backend. Its response to a POST has the request's mark, and its response to a GET may be stored.
func (s *carelessSite) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	mark := r.URL.Query().Get("mark")
	s.wantOnly(mark, "the backend of "+r.Host, fmt.Sprint(r.Header, string(body), r.Trailer))
	if n := strings.Count(string(body), filler); r.Method == "POST" && err == nil && n != s.size {
		s.t.Errorf("the backend of %s got %d of %d bytes", r.Host, n, s.size)
	}
	w.Header().Set("Cache-Control", "max-age=3600")
	w.Header().Set("X-Name", blank)
	if r.Method == "POST" {
		w.Header().Set(http.TrailerPrefix+"X-Sum", mark)
	}
	io.WriteString(w, fillerBody(mark, s.size))
}

// visit requests each route over all versions of HTTP at once, several times. Meanwhile it reads the values that the
// filters have kept from earlier requests.
func (s *carelessSite) visit() {
	clients := []*http.Client{s.client((*http.Protocols).SetHTTP1), s.client((*http.Protocols).SetHTTP2), s.lab.client()}
	var kept []keptValue
	for range testenv.Amount(4, 2) {
		var requests sync.WaitGroup
		for route := range carelessRoutes {
			for _, c := range clients {
				requests.Go(func() { s.request(c, route) })
			}
		}
		s.checkKept(kept)
		requests.Wait()
		s.awaitLogs()
		kept = append(kept, s.program.takeKept()...)
	}
	s.checkKept(kept)
	if got, want := s.program.String(), newProgramVariables().String(); got != want {
		s.t.Errorf("the program's variables have changed:\n got %s\nwant %s", got, want)
	}
	if n := s.lab.count("lbd_filter_panics_total"); n != 0 {
		s.t.Errorf("%v phases panicked", n)
	}
}

func (s *carelessSite) awaitLogs() {
	s.lab.await(func() bool { return len(engine.Gather(s.t.Context(), s.lab.proxy.engine.Threads, unlogged)) == 0 })
}

func (s *carelessSite) client(enable func(*http.Protocols, bool)) *http.Client {
	tr := &http.Transport{TLSClientConfig: s.lab.tlsConfig(), Protocols: new(http.Protocols), MaxConnsPerHost: 2}
	tr.TLSClientConfig.NextProtos = nil
	enable(tr.Protocols, true)
	atEnd(s.t, tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: patience}
}

func (s *carelessSite) request(c *http.Client, route int) {
	kind, mark := carelessRoutes[route], fmt.Sprintf("<%06d>", s.requests.Add(1))
	address, upload := "https://"+s.lab.addr+"/page.txt", ""
	if kind.method == "POST" {
		address, upload = address+"?mark="+url.QueryEscape(mark), fillerBody(mark, s.size)
	}
	r, _ := http.NewRequest(kind.method, address, strings.NewReader(upload))
	r.Host = fmt.Sprintf("r%d.example", route)
	r.Header.Set("X-Mark", mark)
	res, err := c.Do(r)
	if err != nil {
		s.t.Errorf("the client of %v got no response: %v", kind, err)
		return
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	who := fmt.Sprintf("the %s client of %v", res.Proto, kind)
	s.wantOnly(mark, who, fmt.Sprint(res.Header, string(body), res.Trailer))
	n := strings.Count(string(body), filler)
	isExpected := res.StatusCode == kind.status || res.StatusCode == 403 && s.mayDeny
	if err != nil || !isExpected || res.StatusCode == 200 && n != s.size {
		s.t.Errorf("%s got status %d and %d of %d bytes (error: %v): %q", who, res.StatusCode, n, s.size, err, shorten(string(body)))
	}
}

func (s *carelessSite) checkKept(all []keptValue) {
	for _, v := range all {
		func() {
			defer func() {
				if p := recover(); p != nil {
					s.t.Errorf("reading a kept value panics: %v", p)
				}
			}()
			s.wantOnly(v.mark, "a kept value", v.read())
		}()
	}
}

var requestMark = regexp.MustCompile(`<\d{6}>`)

// wantOnly checks that a text has neither freed memory nor another mark than own. If own is not a mark, the text may
// belong to any one request.
func (s *carelessSite) wantOnly(own, who, text string) {
	marks := slices.Compact(requestMark.FindAllString(own+text, -1))
	if len(marks) > 1 {
		s.t.Errorf("%s has bytes of request %s in request %s", who, marks[1], marks[0])
	}
	if strings.Contains(text, "!!!") { // see package poison
		s.t.Errorf("%s has freed memory in request %s", who, own)
	}
}
