package filter

import (
	"net/http"
	"testing"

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
