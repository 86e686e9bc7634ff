package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// h2c returns a cleartext HTTP/2 client.
func (l *lab) h2c() *http.Client {
	tr := &http.Transport{Protocols: clearH2()}
	atEnd(l.t, tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: patience}
}

func (l *lab) do(c *http.Client, method, path string, body io.Reader, header ...string) (*http.Response, string) {
	l.t.Helper()
	req, err := http.NewRequest(method, "http://"+l.addr+path, body)
	if err != nil {
		l.t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Add(header[i], header[i+1])
	}
	res, err := c.Do(req)
	if err != nil {
		l.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		return res, string(b) + "<" + err.Error() + ">"
	}
	return res, string(b)
}

// echoRequest responds with the request line, the fields and the body of the request.
func echoRequest(c *peer) {
	for {
		head := c.request()
		if head == "" {
			return
		}
		var body, trailer string
		switch {
		case field(head, "transfer-encoding") == "chunked":
			body, trailer = c.chunks()
		case field(head, "content-length") != "":
			n := 0
			fmt.Sscan(field(head, "content-length"), &n)
			body = c.body(n)
		}
		if len(body) > 1000 {
			body = fmt.Sprintf("%d bytes of %q", len(body), body[:1])
		}
		text := head + "\n\n" + body + "\n" + trailer
		c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nX-Mixed-Case: 1\r\nConnection: x-hop\r\nX-Hop: 1\r\nKeep-Alive: 5\r\n\r\n%s", len(text), text))
	}
}

func TestH2RequestsReachAnHTTP1Backend(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echoRequest)
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.h2c()
	res, body := l.do(c, "GET", "/x?y=%20", nil, "X-A", "1", "X_B", "2", "Cookie", "a=1", "Te", "trailers")
	if res.StatusCode != 200 || res.ProtoMajor != 2 || res.Header.Get("X-Mixed-Case") != "1" || res.Header.Get("Date") == "" {
		t.Errorf("got %v", res)
	}
	for _, name := range []string{"Connection", "Keep-Alive", "X-Hop", "Transfer-Encoding"} {
		if v, has := res.Header[name]; has {
			t.Errorf("%s: %v was forwarded", name, v)
		}
	}
	if !strings.HasPrefix(body, "GET /x?y=%20 HTTP/1.1\nHost: "+l.addr) || field(body, "x-a") != "1" || field(body, "x_b") != "2" ||
		field(body, "cookie") != "a=1" || field(body, "x-forwarded-proto") != "http" || field(body, "te") != "" {
		t.Errorf("the backend saw\n%s", body)
	}
	_, body = l.do(c, "POST", "/", strings.NewReader("hello"))
	if field(body, "content-length") != "5" || !strings.HasSuffix(body, "\n\nhello\n") {
		t.Errorf("the backend saw\n%s", body)
	}
	_, body = l.do(c, "POST", "/", io.MultiReader(strings.NewReader("hel"), strings.NewReader("lo")))
	if field(body, "transfer-encoding") != "chunked" || !strings.HasSuffix(body, "\n\nhello\n") {
		t.Errorf("the backend saw\n%s", body)
	}
	_, body = l.do(c, "POST", "/", bytes.NewReader(make([]byte, 3<<20)))
	if !strings.HasSuffix(body, "3145728 bytes of \"\\x00\"\n") {
		t.Errorf("the backend saw\n%s", body)
	}
	res, body = l.do(c, "HEAD", "/", nil)
	if res.StatusCode != 200 || body != "" || res.ContentLength <= 0 {
		t.Errorf("HEAD: %v %q", res, body)
	}
}

// The client sends each cookie in a field of its own. The rounds outlast the quarantine of the free lists.
func TestH2RequestsGetOnlyTheirOwnCookies(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echoRequest)
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.h2c()
	for round := range 4 {
		for _, sizes := range [][]int{{900, 700, 5}, {1, 1}, {3}, {}, {9000, 1}} {
			var cookies []string
			for i, size := range sizes {
				cookies = append(cookies, fmt.Sprintf("c%d=%s", i, strings.Repeat(fmt.Sprint(round), size)))
			}
			want := strings.Join(cookies, "; ")
			if _, body := l.do(c, "GET", "/", nil, "Cookie", want); field(body, "cookie") != want {
				t.Fatalf("the backend got %s, want %s", shorten(field(body, "cookie")), shorten(want))
			}
		}
	}
}

func TestH2StreamsAreConcurrent(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, echoRequest)
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.h2c()
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			for j := range 20 {
				path := fmt.Sprintf("/%d/%d", i, j)
				res, body := l.do(c, "POST", path, strings.NewReader(path))
				if res.StatusCode != 200 || !strings.HasPrefix(body, "POST "+path+" ") || !strings.HasSuffix(body, "\n\n"+path+"\n") {
					t.Errorf("%s: %d %q", path, res.StatusCode, body)
				}
			}
		})
	}
	wg.Wait()
}

func TestH2ForwardsLargeBodies(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	big := strings.Repeat("0123456789abcdef", 1<<18) // 4 MiB
	o := startOrigin(t, respondWith(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(big), big)))
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.h2c()
	var wg sync.WaitGroup
	for range 5 {
		wg.Go(func() {
			if _, body := l.do(c, "GET", "/", nil); body != big {
				t.Errorf("%d bytes, want %d", len(body), len(big))
			}
		})
	}
	wg.Wait()
}

func TestH2RejectsMalformedRequests(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	for _, x := range []struct {
		name   string
		kv     []string
		status string
	}{
		{"space in :path", request("GET", "/x HTTP/1.1"), "400"},
		{"a fragment in :path", request("GET", "/x#y"), "400"},
		{"host differs from :authority", request("GET", "/", "host", "evil"), "400"},
		{"neither host nor :authority", []string{":method", "GET", ":scheme", "http", ":path", "/"}, "400"},
		{"user information", []string{":method", "GET", ":scheme", "http", ":authority", "u@a", ":path", "/"}, "400"},
		{"* of GET", request("GET", "*"), "400"},
		{"TRACE", request("TRACE", "/"), "405"},
		{"CONNECT", []string{":method", "CONNECT", ":authority", "a:443"}, "405"},
		{"a long URI", request("GET", "/"+strings.Repeat("x", 17<<10)), "414"},
		{"an unknown expectation", request("GET", "/", "expect", "more"), "417"},
		{"a large header list", request("GET", "/", "a", strings.Repeat("x", 15000), "b", strings.Repeat("x", 15000),
			"c", strings.Repeat("x", 15000), "d", strings.Repeat("x", 15000), "e", strings.Repeat("x", 15000)), "431"},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := l.raw()
			r.head(1, true, x.kv...)
			if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status="+x.status) {
				t.Errorf("got %s, want %s", got, x.status)
			}
			if got := r.next(); !strings.HasPrefix(got, "DATA 1") || !strings.HasSuffix(got, " end") {
				t.Errorf("got %s", got)
			}
			r.head(3, true, request("GET", "/")...)
			r.want("HEADERS 3 :status=200 content-length=2", `DATA 3 "ok" end`)
		})
	}
}

func TestH2ResponsesKeepFramingAndFields(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		name   string
		origin string
		want   []string
	}{
		{"103 then 200", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + ok,
			[]string{"HEADERS 1 :status=103 link=</a>", "HEADERS 1 :status=200 content-length=2", `DATA 1 "ok" end`}},
		{"trailers", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n2\r\nok\r\n0\r\nX-T: 1\r\n\r\n",
			[]string{"HEADERS 1 :status=200 trailer=X-T", `DATA 1 "ok"`, "HEADERS 1 x-t=1 end"}},
		{"chunks without trailers", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
			[]string{"HEADERS 1 :status=200", `DATA 1 "ok"`, `DATA 1 "" end`}},
		{"204", "HTTP/1.1 204 No Content\r\n\r\n", []string{"HEADERS 1 :status=204 end"}},
		{"304", "HTTP/1.1 304 Not Modified\r\nContent-Length: 50\r\nETag: x\r\n\r\n",
			[]string{"HEADERS 1 :status=304 etag=x content-length=50 end"}},
		{"an empty body", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", []string{"HEADERS 1 :status=200 content-length=0 end"}},
	} {
		t.Run(x.name, func(t *testing.T) {
			o := startOrigin(t, respondWith(x.origin))
			l := startLab(t, labOptions{}, pool(o.addr))
			r := l.raw()
			r.head(1, true, request("GET", "/", "sec-fetch-mode", "navigate")...)
			r.want(x.want...)
		})
	}
}

func TestH2TruncatedResponsesAreReset(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"content-length": "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc",
		"chunked":        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, func(c *peer) { c.request(); c.send(response) })
			l := startLab(t, labOptions{}, pool(o.addr))
			r := l.raw()
			r.head(1, true, request("GET", "/")...)
			var got []string
			for {
				f := r.next()
				got = append(got, f)
				if strings.HasSuffix(f, " end") || f == "EOF" {
					t.Fatalf("looks complete: %q", got)
				}
				if f == "RST 1 INTERNAL_ERROR" {
					break
				}
			}
			r.head(3, true, request("GET", "/")...)
			if f := r.next(); !strings.HasPrefix(f, "HEADERS 3") {
				t.Errorf("the next stream: %s", f)
			}
		})
	}
}

func TestH2EarlyResponsesEndTheUpload(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, false, request("POST", "/")...)
	r.fr.WriteData(1, false, []byte("some"))
	r.want("HEADERS 1 :status=413 content-length=0 end")
	l.outlast(timeoutsH2.LingerSilence)
	r.want("RST 1 NO_ERROR")
	r.fr.WriteData(1, false, []byte("more")) // the upload has not ended
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
}

func TestH2CancelledRequestsCloseTheBackendConnection(t *testing.T) {
	t.Parallel()
	gone := make(chan bool, 1)
	begun := make(chan bool, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		begun <- true
		gone <- c.readAll() == ""
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	<-begun
	r.fr.WriteRSTStream(1, http2.ErrCodeCancel)
	select {
	case <-gone:
	case <-time.After(patience):
		t.Error("the backend's connection stays open")
	}
}

func TestH2TrailersOfARequestAreForwarded(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echoRequest)
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, false, request("POST", "/")...)
	r.fr.WriteData(1, false, []byte("hello"))
	r.head(1, true, "x-sum", "5")
	if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status=200") {
		t.Fatal(got)
	}
	if got := r.next(); !strings.HasSuffix(got, "\\n\\nhello\\nx-sum: 5\" end") {
		t.Error(got)
	}
}

func TestH2RapidResetEndsTheConnection(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	for i := range 1000 {
		id := uint32(2*i + 1)
		r.head(id, true, request("GET", "/")...)
		_ = r.fr.WriteRSTStream(id, http2.ErrCodeCancel) // fails if the proxy has closed the connection
	}
	for {
		switch got := r.next(); {
		case strings.HasSuffix(got, "ENHANCE_YOUR_CALM"):
			if n := o.conns.Load(); n > 110 {
				t.Errorf("%d reached the backend", n)
			}
			return
		case got == "EOF":
			t.Fatal("no GOAWAY")
		}
	}
}

// httpx loses the responses that are in progress when GOAWAY arrives.
func TestH2DrainSendsGOAWAYBehindTheLastResponse(t *testing.T) {
	t.Parallel()
	o, asked, release := startGatedOrigin(t)
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	<-asked
	l.drainUntil(time.Now().Add(2 * patience))
	r.head(3, true, request("GET", "/")...)
	<-asked // the connection still accepts requests
	release <- struct{}{}
	release <- struct{}{}
	for range 4 { // heads and bodies of both streams, in any order
		if got := r.next(); !strings.HasPrefix(got, "HEADERS") && !strings.HasPrefix(got, "DATA") {
			t.Errorf("got %s before the responses were whole", got)
		}
	}
	r.want("GOAWAY 2147483647 NO_ERROR", "GOAWAY 3 NO_ERROR", "EOF") // the client sends its PONG between the two GOAWAYs
	r.c.Close()
	select {
	case <-l.proxy.Done():
	case <-time.After(patience):
		t.Error("the drain does not end")
	}
}

// A connection that always has open streams gets GOAWAY after half of the drain time. The
// rest of the time is left for the streams.
func TestH2StreamsFinishAfterGOAWAY(t *testing.T) {
	t.Parallel()
	o, asked, release := startGatedOrigin(t)
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	<-asked
	const grace = 15 * time.Second // half of drain.timeout
	runOnLoop(l, func() { l.proxy.server.Threads[0].Drain(grace) })
	l.advance(grace * 8 / 10)
	r.wantSilence()
	l.outlast(grace * 2 / 10)
	r.want("GOAWAY 2147483647 NO_ERROR")
	l.outlast(timeoutsH2.GoawayDelay)
	r.want("GOAWAY 1 NO_ERROR")
	r.head(3, true, request("GET", "/late")...)
	release <- struct{}{}
	r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "ok" end`, "EOF")
	if len(asked) > 0 {
		t.Error("a late stream was served")
	}
}

// A client that does not read must pause the backend, so that the proxy does not buffer the
// response.
func TestH2SlowReadersPauseTheBackend(t *testing.T) {
	var sent int
	stopped := make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
		p := make([]byte, 64<<10)
		for {
			c.SetWriteDeadline(time.Now().Add(time.Second / 2))
			n, err := c.Write(p)
			sent += n
			if err != nil {
				close(stopped)
				return
			}
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	<-stopped
	if sent > 16<<20 {
		t.Errorf("the backend could send %d bytes", sent)
	}
}

// A drained connection stays open while the kernel still holds a part of its last response. A closed socket would
// answer the client's next frame with a reset, and discard that part.
func TestH2SlowClientsGetEverythingBeforeTheClose(t *testing.T) {
	const size = 3 << 10 // more than the client's buffer takes, and too little for the proxy to hold back
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)))
		c.readAll()
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	r := newRaw(t, dialWithBuffer(t, l.addr, 1))
	r.head(1, true, request("GET", "/")...)
	if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status=200") {
		t.Fatal(got)
	}
	runOnLoop(l, func() { l.proxy.server.Threads[0].Drain(time.Second) })
	l.advance(20 * time.Second)
	r.fr.WriteWindowUpdate(0, size)
	for got := 0; got < size; {
		f, err := r.fr.ReadFrame()
		if err != nil {
			t.Fatalf("%v after %d bytes", err, got)
		}
		if data, ok := f.(*http2.DataFrame); ok {
			got += len(data.Data())
		}
	}
}
