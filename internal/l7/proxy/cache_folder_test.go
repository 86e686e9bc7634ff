package proxy

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

func TestWebDAVInvalidatesTheResponsesBelowAFolder(t *testing.T) {
	t.Parallel()
	var version atomic.Int32
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		switch status, err := strconv.Atoi(r.Header.Get("Status")); {
		case err != nil:
			fmt.Fprint(w, version.Add(1))
		case status == 0:
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(status)
		}
	})
	pass := func(*l7.Session) (*l7.Response, error) { return nil, nil }
	own := map[string]l7.Filter{
		"firewall": {Authorizes: true, Request: pass},
		"country":  {Authorizes: true, Identity: []string{"x-country"}, Request: pass},
		"sign_in":  {Authorizes: true, Authenticates: true, Request: pass},
		"password": stock.Extend(l7.Filter{Authorizes: true, Request: pass}, stock.Extras{ChecksAuthorization: true}),
	}
	const guards = `access: { deny: ["192.0.2.1/32"] }, firewall, { sign_in: {}, when: { header: { user: kim } } }, ` +
		`{ password: {}, when: { header: { user: lee } } }, { country: {}, when: { header: { user: abroad } } }, `
	const cache, rewrite = "cache: { ttl: 1h }", "rewrite: { prefix: /dav, to: /files }"
	targets := []string{"/dav/a/", "/dav/a/x/y?z", "/dav/ab/x", "/dav/b/x"}
	const source, destination = "/dav/a/ /dav/a/x/y?z", "/dav/b/x"
	for _, filters := range []string{cache, rewrite + ", " + cache} {
		l := startLab(t, labOptions{stock: true, filters: own},
			routed("filters: ["+guards+filters+"]", backend))
		reader := l.dial()
		for _, c := range []struct {
			request, user string
			status        int
			removes       string
		}{
			{"MOVE /dav/a", "kim", 201, source + " " + destination},
			{"MOVE /dav/a/?q", "kim", 207, source + " " + destination},
			{"COPY /dav/a", "kim", 204, destination},
			{"COPY /dav/a", "lee", 204, destination},
			{"DELETE /dav/a/", "kim", 204, source},
			{"DELETE /dav/a", "kim", 204, ""},
			{"MOVE /dav/a", "nobody", 204, source},
			{"MOVE /dav/a", "kim", 200, ""},
			{"MOVE /dav/a", "kim", 0, source + " " + destination},
			{"DELETE /dav/a/", "lee", 0, source},
			{"MOVE /dav/a", "nobody", 0, ""},
			{"MOVE /dav/a", "abroad", 0, ""},
			{"POST /dav/a", "kim", 201, ""},
			{"DELETE /", "kim", 204, ""},
		} {
			before := map[string]string{}
			for _, target := range targets {
				before[target] = reader.get(target).body
			}
			l.dial().send(fmt.Sprintf("%s HTTP/1.1\r\nHost: a.example\r\nDestination: /dav/b\r\nUser: %s\r\nStatus: %d\r\n\r\n",
				c.request, c.user, c.status)).response()
			var removed []string
			for _, target := range targets {
				if reader.get(target).body != before[target] {
					removed = append(removed, target)
				}
			}
			if got := strings.Join(removed, " "); got != c.removes {
				t.Errorf("%s, %+v: removed %q", filters, c, got)
			}
		}
	}
}
