// Command subject is an lbd with the filters whose costs the suite programs measures.
package main

import (
	"net/http"
	"net/netip"
	"sync/atomic"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

func main() {
	page := make([]byte, 1024)
	var picks atomic.Uint32
	filters := map[string]l7.Filter{
		"phase": {Response: func(_ *l7.Session, r *l7.Response) error {
			r.Header.Set("X-Frame-Options", "DENY")
			return nil
		}},
		"middleware": nethttp.Middleware(func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("X-Frame-Options", "DENY")
				next.ServeHTTP(w, r)
			})
		}),
		"handler": nethttp.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(page) })),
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
