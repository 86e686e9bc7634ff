package proxy

import (
	"testing"
)

func TestAResponseWithTheCookieOfAStickySessionIsPrivate(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nSurrogate-Control: max-age=60\r\n\r\n"))
	got := startLab(t, labOptions{}, poolWith("sticky: edge", o)).dial().get("/")
	if len(setCookies(got)) != 1 || field(got.head, "cache-control") != "private" || field(got.head, "surrogate-control") != "" {
		t.Errorf("got\n%s", got.head)
	}
}
