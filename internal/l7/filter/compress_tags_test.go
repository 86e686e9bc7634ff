package filter

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestConditionsReachTheBackendWithItsOwnTags(t *testing.T) {
	p := proxytest.Start(t, All, through("compress", origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Got", r.Header.Get("If-Match")+r.Header.Get("If-None-Match")+r.Header.Get("If"))
	})))
	client := transportFor(false)
	for want, fields := range map[string][]string{
		`"1", W/"2", "3-x"`: {"If-Match", `"1~gzip", W/"2~br", "3-x"`},
		`(["1"])`:           {"If", `(["1~zstd"])`},
		`"1~gzip"`:          {"If-Match", `"1~gzip"`, "Range", "bytes=100-"},
		`"1", "1~br"`:       {"If-None-Match", `"1~gzip", "1~br"`, "Accept-Encoding", "gzip"},
		`"4-gzip"`:          {"If-Match", `"4-gzip"`},
		`"5-gzip", "6-br"`:  {"If-None-Match", `"5-gzip", "6-br~gzip"`, "Accept-Encoding", "gzip, br"},
		"*":                 {"If-Match", "*"},
	} {
		if got := request(t, client, "GET", p.URL, fields...).Header.Get("Got"); got != want {
			t.Errorf("%s: the backend got %s, want %s", fields, got, want)
		}
	}
}

func TestACompressedResponseWithOnlyADateGetsATag(t *testing.T) {
	var modified atomic.Int64
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=0")
		http.ServeContent(w, r, "a.html", time.Unix(1700000000+modified.Load(), 0), strings.NewReader(strings.Repeat("a", 9999)))
	})
	for _, filters := range []string{"compress", "cache, compress", "compress, cache"} {
		p, client := proxytest.Start(t, All, through(filters, backend)), transportFor(false)
		get := func(status int, fields ...string) string {
			res := request(t, client, "GET", p.URL, append(fields, "Accept-Encoding", "gzip")...)
			if res.StatusCode != status {
				t.Errorf("%s, %s: status %d, want %d", filters, fields, res.StatusCode, status)
			}
			return res.Header.Get("Etag")
		}
		tag := get(200)
		if again := get(304, "If-None-Match", tag); tag == "" || again != tag {
			t.Errorf("%s: the tag is %q, and then %q", filters, tag, again)
		}
		get(200, "Range", "bytes=10-", "If-Range", tag)
		modified.Add(1)
		get(200, "If-None-Match", tag)
	}
}

func TestA304CarriesTheTagThatTheClientSent(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", r.URL.RawQuery)
		w.Header().Set("ETag", `"1"`)
		http.ServeContent(w, r, "a.html", time.Time{}, strings.NewReader(strings.Repeat("a", 9999)))
	})
	for _, filters := range []string{"compress", "cache, compress", "compress, cache"} {
		p, client := proxytest.Start(t, All, through(filters, backend)), transportFor(false)
		for _, query := range []string{"?max-age=60", "?no-store"} {
			for _, tag := range []string{`"1"`, `"1~gzip"`, `"1"`} {
				res := request(t, client, "GET", p.URL+"/"+query, "If-None-Match", tag, "Accept-Encoding", "gzip")
				if got := res.Header.Get("Etag"); res.StatusCode != 304 || got != tag {
					t.Errorf("%s, %s: %s gets %d with %s", filters, query, tag, res.StatusCode, got)
				}
			}
		}
	}
}
