package proxy

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// These tests are not parallel: they fill the cache, and a loop that pauses for cachestore.LeaseTime loses its slices.

// The kernel refers to the memory of the cache until the client has read the bytes. Meanwhile the
// store may evict the object and use its memory again.
func TestASlowClientGetsNoBytesOfLaterResponses(t *testing.T) {
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	const size = 6 << 20
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=600")
		w.Header().Set("Etag", `"`+r.URL.Path[1:]+`"`)
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(strings.Repeat(r.URL.Path[1:], size)))
	}))
	t.Cleanup(backend.Close)
	l := cached(t, labOptions{}, []string{"cache"}, backend.Listener.Addr().String())
	slow, other := l.dial(), l.dial()
	want := strings.Repeat("a", size)
	for range 2 { // the second time it is a hit
		slow.get("/a").want(t, "200", want)
	}
	slow.send("GET /a HTTP/1.1\r\nHost: a.example\r\n\r\n")
	if head := slow.head(); !strings.Contains(field(head, "cache-status"), "hit") {
		t.Fatalf("no hit:\n%s", head)
	}
	for id := 'b'; id <= 'z'; id++ { // 150 MiB, through a memory of 64 MiB
		if got := other.get("/" + string(id)); got.body != strings.Repeat(string(id), size) {
			t.Fatalf("response %c has %d bytes, or others", id, len(got.body))
		}
	}
	if got := slow.body(size); got != want {
		t.Errorf("%d bytes are of other responses", size-strings.Count(got, "a"))
	}
}
