package proxy

import (
	"strings"
	"testing"
)

// Backends trust these fields, because normally a proxy sets them.
func TestOnlyTrustedProxiesCanSetProxyFields(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echoRequest)
	const forged = "X-Real-IP True-Client-IP Client-IP X-Client-IP CF-Connecting-IP Client-Cert X-Original-URL X-Rewrite-URL Proxy X-Forwarded-Prefix X.Real.IP X!Forwarded-For"
	for trusted, want := range map[string]int{"": 0, "trusted: [127.0.0.0/8]\n": 10} {
		l := startLab(t, labOptions{}, trusted+pool(o.addr))
		request := "GET / HTTP/1.1\r\nHost: a\r\nX-Kept: 1\r\n"
		for name := range strings.FieldsSeq(forged) {
			request += name + ": 6.6.6.6\r\n"
		}
		head := l.dial().send(request + "\r\n").response().body
		if got := strings.Count(head, ": 6.6.6.6"); got != want || field(head, "x-kept") != "1" {
			t.Errorf("%q: the backend got %d of them, want %d\n%s", trusted, got, want, head)
		}
	}
}

func TestProxyFieldsAreRemovedFromTrailers(t *testing.T) {
	t.Parallel()
	heads := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		_, trailer := c.chunks()
		heads <- trailer
		c.send(ok)
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nTrue-Client-IP: 6.6.6.6\r\nX-Sum: 1\r\nX.Forwarded.For: 6.6.6.6\r\n\r\n").response().want(t, "200", "ok")
	if trailer := <-heads; field(trailer, "x-sum") != "1" || strings.Contains(trailer, "6.6.6.6") {
		t.Errorf("the backend got %s", trailer)
	}
}

func TestRequestsWithTwoAuthorizationFieldsAreRejected(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YTpi\r\nauthorization: Basic YzpK\r\n\r\n").response().want(t,
		"400", "400 Bad Request: bad_request\n")
	if r, _ := l.do(l.h2c(), "GET", "/", nil, "authorization", "Basic YTpi", "Authorization", "Basic YzpK"); r.StatusCode != 400 {
		t.Errorf("HTTP/2: got %d, want 400", r.StatusCode)
	}
	if o.conns.Load() != 0 {
		t.Error("the backend got one")
	}
}
