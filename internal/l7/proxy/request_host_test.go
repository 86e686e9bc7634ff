package proxy

import (
	"fmt"
	"strings"
	"testing"
)

// The health checks of other load balancers may have no Host, and some servers respond to
// them with 400.
func TestBackendsGetAHostForRequestsWithoutOne(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		_, host, _ := strings.Cut(c.request(), "Host: ")
		host, _, _ = strings.Cut(host, "\n")
		c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(host), host))
	})
	l := startLab(t, labOptions{}, routed("", o.addr)) // bound to 127.0.0.1:1
	for head, want := range map[string]string{
		"GET / HTTP/1.0\r\n\r\n":                 "127.0.0.1:1",
		"GET / HTTP/1.0\r\nHost: A.b.\r\n\r\n":   "A.b.",
		"GET http://a.b:8/ HTTP/1.0\r\n\r\n":     "a.b:8",
		"GET / HTTP/1.1\r\nHost: a_b:80\r\n\r\n": "a_b:80",
	} {
		if got := l.dial().send(head).response(); got.body != want {
			t.Errorf("%q: the backend got Host %q (%s), want %q", head, got.body, got.status, want)
		}
	}
}

// A method in lower case does not avoid a route either.
func TestRoutesMatchMethodsWithoutCase(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) { c.request(); c.send(ok) })
	document := strings.Replace(routed("", o.addr),
		"routes:\n", "routes:\n  - { match: { method: [POST] }, respond: { status: 401 } }\n", 1)
	if got := startLab(t, labOptions{},
		document).dial().send("post / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").response(); !strings.Contains(got.status, "401") {
		t.Errorf("got %s, want 401", got.status)
	}
}
