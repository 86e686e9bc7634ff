package filter

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestMoveAndCopyInvalidateTheirDestination(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var version atomic.Int32
	backend := origin(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, version.Add(1)) })
	const cache, rewrite = "cache: { ttl: 1h }", "rewrite: { prefix: /dav, to: /files }"
	for _, filters := range []string{cache, rewrite + ", " + cache, cache + ", " + rewrite} {
		p := proxytest.Start(t, All, through(filters, backend))
		for _, c := range []struct {
			method, destination string
			removes             bool
		}{
			{"MOVE", "http://a/dav/a%20b", true}, {"COPY", "/dav/a%20b", true}, {"MOVE", "https://A.:443/dav/a%20b", true},
			{"MOVE", "/dav/other", false}, {"PROPFIND", "/dav/a%20b", false},
		} {
			before := text(t, getRaw(t, p, "/dav/a%20b"))
			sendHead(t, p.Addr, c.method+" /dav/new HTTP/1.1\r\nHost: a\r\nDestination: "+c.destination)
			if after := text(t, getRaw(t, p, "/dav/a%20b")); (after != before) != c.removes {
				t.Errorf("%s, %v: got version %s after %s", filters, c, after, before)
			}
		}
	}
}

func TestDestinationAndLocationInvalidateAPathAsItIsWritten(t *testing.T) {
	t.Parallel()
	var version atomic.Int32
	p := proxytest.Start(t, All, through("cache: { ttl: 1h }", origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Location"] = r.Header["X-Location"]
		fmt.Fprint(w, version.Add(1))
	})))
	for _, field := range []string{"Destination", "X-Location"} {
		for _, target := range []string{"/a|b?c", "/a%7Cb?c"} {
			before := text(t, getRaw(t, p, target))
			sendHead(t, p.Addr, "MOVE /new HTTP/1.1\r\nHost: a\r\n"+field+": http://a/a|b?c")
			if text(t, getRaw(t, p, target)) == before {
				t.Errorf("%s did not invalidate %s", field, target)
			}
		}
	}
}
