// Command subject is an lbd with the filters whose costs the suite programs measures. With the arguments
// "net/http FILE", it serves the same handlers with net/http alone.
package main

import (
	"log"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

func main() {
	page := make([]byte, 1024)
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(page) })
	if len(os.Args) == 3 && os.Args[1] == "net/http" {
		log.Fatal(serveAlone(os.Args[2], handler))
	}
	var picks atomic.Uint32
	filters := map[string]l7.Filter{
		"phase": {Response: func(_ *l7.Session, r *l7.Response) error {
			r.Header.Set("X-Frame-Options", "DENY")
			return nil
		}},
		"body":    {ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }},
		"five":    nethttp.Handler(fiveMiddlewares(nethttp.Proxy("app"))),
		"handler": nethttp.Handler(handler),
		// Each request goes to a new loopback address, at the port in its query.
		"scatter": {Pick: func(s *l7.Session) (*l7.Backend, error) {
			n := picks.Add(1)
			return &l7.Backend{
				Address: netip.AddrFrom4([4]byte{127, byte(n >> 16), byte(n >> 8), byte(n)}).String() + ":" + s.Request.Query(),
			}, nil
		}},
	}
	builders := map[string]l7.Builder{}
	for name, f := range filters {
		builders[name] = func(l7.Settings) (l7.Filter, error) { return f, nil }
	}
	daemon.Main(daemon.Program{Filters: builders})
}

func fiveMiddlewares(h http.Handler) http.Handler {
	for range 5 {
		next := h
		h = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Frame-Options", "DENY")
			next.ServeHTTP(w, r)
		})
	}
	return h
}

// serveAlone reads its address from a file. If a backend follows, it serves five middlewares before that in place of h.
func serveAlone(file string, h http.Handler) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	address, backend, forwards := strings.Cut(string(text), " ")
	if forwards {
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
		proxy.Transport = &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 256}
		proxy.BufferPool = &buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}
		h = fiveMiddlewares(proxy)
	}
	return http.ListenAndServe(address, h)
}

type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte  { return b.pool.Get().(*[32 << 10]byte)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*[32 << 10]byte)(p)) }
