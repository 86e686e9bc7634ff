package proxy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

func TestTheLastMalformedRequestsAreListed(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	say := func(s string) { l.dial().send(s).response() }
	say("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	say("POST /x HTTP/1.1\r\nHost: a\r\nAuthorization: Basic c2VjcmV0\r\nX-Api-Key: hush\r\nReferer: /?q=hush\r\nCookie: sid=hush\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\n")
	say("POST /chunks HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n")
	say("GET /long HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("x", 70<<10) + "\r\n\r\n")
	r := l.raw()
	r.head(1, true, request("GET", "/h2", "cookie", "hush")...)
	r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "ok" end`)
	r.head(3, true, request("GET", "/h2 x", "cookie", "hush")...)
	if head, body := r.next(), r.next(); !strings.Contains(head, ":status=400") {
		t.Errorf("got %s, %s", head, body)
	}
	r.head(5, true, request("GET", "/bad", "connection", "close")...)
	r.want("RST 5 PROTOCOL_ERROR")
	all := l.proxy.FailedRequests()
	var got []string
	for _, x := range all {
		if x.Listener != "web" || !x.Client.IsValid() || x.Time.IsZero() || x.Error == "" ||
			strings.Contains(string(x.Head), "hush") || strings.Contains(string(x.Head), "c2VjcmV0") || len(x.Head) > stats.MaxFailureHead {
			t.Errorf("got %+v: %q", x, x.Head)
		}
		line, _, _ := strings.Cut(string(x.Head), "\r\n")
		got = append(got, line+" "+string(x.Reason))
	}
	want := "GET /bad HTTP/2.0 bad_request, GET /h2 x HTTP/2.0 bad_request, GET /long HTTP/1.1 head_too_large, POST /chunks HTTP/1.1 bad_framing, POST /x HTTP/1.1 bad_framing"
	if strings.Join(got, ", ") != want {
		t.Errorf("got  %s\nwant %s", strings.Join(got, ", "), want)
	}
	for range 20 {
		say("GET / HTTP/1.1\r\n\r\n")
	}
	if now := l.proxy.FailedRequests(); len(now) != len(all)+1 || now[0].Count != 20 {
		t.Errorf("after 20 equal requests the list is %+v", now)
	}
}

func TestAFailedRequestIsListedWithItsCause(t *testing.T) {
	t.Parallel()
	const get, call = "GET /x?q=hush HTTP/1.1\r\n", "POST /x HTTP/1.1\r\nContent-Type: application/grpc-web\r\nContent-Length: 0\r\n"
	for _, c := range []struct{ request, response, want string }{
		{get, "200 OK", ""},
		{get, "500 Oops", "error a/x: status 500: "},
		{get, "404 Not Found", "rejection a/x: status 404: "},
		{get, "200 OK\r\nContent-Length: 1", "error a/x: status 502 (upstream_protocol): "},
		{get, "301 Moved\r\nLocation: http://a/x?q=hush", "rejection a/x: status 301 (redirect_loop): "},
		{get, "301 Moved\r\nLocation: https://a/x?q=hush", ""},
		{get, "301 Moved\r\nLocation: /en/x?q=hush", ""},
		{get, "302 Found\r\nLocation: /x?q=hush\r\nSet-Cookie: a=b", ""},
		{call, "303 See Other\r\nLocation: /x", ""},
		{call, "200 OK\r\ngrpc-status: 0", ""},
		{call, "200 OK\r\ngrpc-status: 14\r\ngrpc-message: no%20database%0a", "error a/x: gRPC status UNAVAILABLE: no database "},
		{call, "200 OK\r\ngrpc-status: 7", "rejection a/x: gRPC status PERMISSION_DENIED: "},
	} {
		l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith("HTTP/1.1 "+c.response+"\r\nContent-Length: 0\r\n\r\n")).addr))
		l.dial().send(c.request + "Host: a\r\n\r\n").response()
		l.await(func() bool { return l.proxy.Stats().Routes.Total == 1 && l.proxy.Stats().Requests == 0 })
		got := ""
		for _, r := range l.proxy.FailedRequests() {
			r.Pool, r.Backend = "", ""
			got += fmt.Sprintf("%s %s%s: %s: %s",
				map[bool]string{false: "error", true: "rejection"}[r.Rejected], r.Host, r.Path, r.Cause, r.Error)
		}
		if !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", c.response, got, c.want)
		}
	}
}

func TestAnAttemptThatARetryHidesIsListedWithItsError(t *testing.T) {
	t.Parallel()
	closed := fmt.Sprint("127.0.0.1:", porttest.Free(t))
	l := startLab(t, labOptions{}, pool(closed, startOrigin(t, respondWith(ok)).addr))
	l.await(func() bool {
		l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").response().want(t, "200", "ok")
		return len(l.proxy.FailedRequests()) > 0
	})
	if r := l.proxy.FailedRequests()[0]; !r.Retried || r.Backend != closed || !strings.Contains(r.Error, "refused") {
		t.Errorf("got %#v", r)
	}
}
