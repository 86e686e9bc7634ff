package filter

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestRequestID(t *testing.T) {
	atBackend := make(chan string, 1)
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		atBackend <- strings.Join(r.Header["X-Request-Id"], "|")
		w.Header().Set("X-Request-Id", "the backend's own")
	})
	fresh := regexp.MustCompile(`^[0-9a-f]{32}$`)
	seen := map[string]bool{}
	for _, c := range []struct {
		name, config, trusted, sent string
		kept                        bool
	}{
		{"no ID", "request_id", "127.0.0.0/8", "", false},
		{"an ID of a trusted proxy", "request_id", "127.0.0.0/8", "abc-1", true},
		{"an ID of a client", "request_id", "192.0.2.0/24", "abc-1", false},
		{"an ID of a client, with keep: always", "request_id: { keep: always }", "192.0.2.0/24", "abc-1", true},
		{"an ID of a trusted proxy, with keep: never", "request_id: { keep: never }", "127.0.0.0/8", "abc-1", false},
		{"an ID with a space", "request_id", "127.0.0.0/8", "abc 1", false},
		{"an ID with a quote", "request_id", "127.0.0.0/8", `abc"1`, false},
		{"an ID that is too long", "request_id", "127.0.0.0/8", strings.Repeat("x", 129), false},
	} {
		p := proxytest.Start(t, All, "trusted: ["+c.trusted+"]\n"+through(c.config, backend))
		for range 2 { // on one connection
			res := get(t, p.URL, "X-Request-Id", c.sent)
			got, want := <-atBackend, c.sent
			if back := strings.Join(res.Header["X-Request-Id"], "|"); back != got {
				t.Errorf("%s: the backend got %q, the client %q", c.name, got, back)
			}
			if c.kept && got != want || !c.kept && (!fresh.MatchString(got) || seen[got]) {
				t.Errorf("%s: %q became %q", c.name, c.sent, got)
			}
			seen[got] = true
		}
	}
}

func TestRequestIDCanHaveAnotherHeader(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { w.Header().Set("X-Seen", r.Header.Get("Traceparent-Id")) })
	res := get(t, proxytest.Start(t, All, through("request_id: { header: traceparent-id }", backend)).URL)
	if id := res.Header.Get("Traceparent-Id"); len(id) != 32 || res.Header.Get("X-Seen") != id {
		t.Errorf("got %v", res.Header)
	}
}

func TestRequestIDRejectsWrongSettings(t *testing.T) {
	refuses(t, requestID, []refusal{
		{`{ header: "a b" }`, `"a b" is not a field name`},
		{`{ header: content-length }`, `is a connection header`},
		{`{ keep: sometimes }`, `keep`},
	})
}
