package filter

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestIfMatchHasTheTagThatTheBackendSent(t *testing.T) {
	p := proxytest.Start(t, All, through("compress", origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Got", r.Header.Get("If-Match"))
		if tag := r.Header.Get("X-Tag"); tag != "" {
			w.Header().Set("ETag", tag)
			w.Write([]byte(strings.Repeat("text ", 1000)))
		}
	})))
	client := transportFor(false)
	for _, c := range []struct{ sent, condition, part, want string }{
		{"", `W/"1", "W/", W/"2"`, "", `"1", "W/", "2"`}, // another worker sent the responses
		{`W/"3"`, `W/"3", W/"4"`, "", `W/"3", W/"4"`},
		{`"5"`, `W/"5", W/"3"`, "", `"5", W/"3"`},
		{"", `W/"5"`, "bytes=100-", `W/"5"`},
		{"", "*", "", "*"},
	} {
		if c.sent != "" {
			if got := get(t, p.URL, "X-Tag", c.sent, "Accept-Encoding", "gzip").Header.Get("ETag"); !strings.HasPrefix(got, "W/") {
				t.Fatalf("a compressed response has the tag %s", got)
			}
		}
		if got := request(t, client, "PUT", p.URL, "If-Match", c.condition, "Range", c.part).Header.Get("Got"); got != c.want {
			t.Errorf("%s: the backend got %s, want %s", c.condition, got, c.want)
		}
	}
}
