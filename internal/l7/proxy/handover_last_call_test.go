package proxy

import (
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startStreamOrigin starts an HTTP/2 backend. Each response has one line at once, and another one after the release.
func startStreamOrigin(t *testing.T) (addr string, release chan bool) {
	release = make(chan bool)
	o := startH2Origin(t, 100, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		io.WriteString(w, "first\n")
		w.(http.Flusher).Flush()
		select {
		case <-release:
			io.WriteString(w, "last\n")
		case <-r.Context().Done():
		}
	})
	return o.addr, release
}

// startStreams starts two proxies that compress the responses of such a backend.
func startStreams(t *testing.T) (from, to *lab, release chan bool) {
	addr, release := startStreamOrigin(t)
	document := strings.Replace(poolH2("http2", addr), "pool: app", "pool: app, filters: [ compress: {} ]", 1)
	return startLab(t, labOptions{stock: true}, document), startLab(t, labOptions{stock: true}, document), release
}

// openStream returns a client that has the head of a response in this encoding.
func (l *lab) openStream(encoding string) *peer {
	l.t.Helper()
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Encoding: " + encoding + "\r\n\r\n")
	if head := c.head(); (field(head, "content-encoding") == "gzip") != (encoding == "gzip") {
		l.t.Fatalf("got %s, want the encoding %s", head, encoding)
	}
	return c
}

func TestACompressedStreamHoldsItsGroupUntilTheLastCall(t *testing.T) {
	testenv.SkipIfShort(t)
	from, to, release := startStreams(t)
	compressed, others := from.openStream("gzip"), []*peer{from.openStream("identity"), from.openStream("identity")}
	handOver(t, from, to)
	from.proxy.Drain(time.Now(), time.Now().Add(time.Hour))
	from.await(func() bool {
		lingering := from.proxy.HandoverProgress().Lingering
		return lingering["filter"] == 1 && lingering["backend_connection"] == 2
	})
	if n := to.proxy.Stats().Connections; n != 0 {
		t.Fatalf("%d connections have moved before the last call", n)
	}
	from.proxy.Drain(time.Now(), time.Now().Add(1990*time.Millisecond))
	if body, _ := compressed.chunks(); !strings.HasSuffix(body, "<cut>") {
		t.Errorf("the compressed stream ends with %q", body)
	}
	<-from.proxy.Done()
	close(release)
	for _, c := range others {
		if body, _ := c.chunks(); body != "first\nlast\n" {
			t.Errorf("a stream that it held has %q", body)
		}
	}
}

func TestTheLastCallSparesARequestThatHoldsNoOther(t *testing.T) {
	from, to, release := startStreams(t)
	compressed := from.openStream("gzip")
	handOver(t, from, to)
	from.proxy.Drain(time.Now(), time.Now().Add(1990*time.Millisecond))
	from.finishTurn()
	close(release)
	if body, _ := compressed.chunks(); strings.HasSuffix(body, "<cut>") {
		t.Error("the stream is cut")
	}
}

func TestTheLastCallFreesAGroupThatAnHTTP3StreamHolds(t *testing.T) {
	testenv.SkipIfShort(t)
	addr, release := startStreamOrigin(t)
	document := listening("protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] }", poolH2("http2", addr))
	from := startLabH3(t, labOptions{}, document)
	to := startLabTLS(t, from.authority, labOptions{}, document)
	res, err := from.client().Get("https://a.example/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	held, _ := from.dialTLS(&tls.Config{RootCAs: from.authority.Pool(), ServerName: "a.example"})
	held.send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n").head()
	handOver(t, from.lab, to)
	from.finishTurn()
	if to.proxy.Stats().Connections != 0 {
		t.Fatal("the connection has moved before the last call")
	}
	from.proxy.Drain(time.Now(), time.Now().Add(1990*time.Millisecond))
	<-from.proxy.Done()
	close(release)
	if body, _ := held.chunks(); body != "first\nlast\n" {
		t.Errorf("the stream that it held has %q", body)
	}
}
