package filter

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

const noResponse = `
routes:
  - { match: { path: /ok }, respond: { body: ok } }
  - { filters: [request_id, compress], respond: { status: 444 } }`

func TestStatus444ClosesTheConnectionWithoutAResponse(t *testing.T) {
	p := proxytest.Start(t, All, noResponse)
	const next = "GET /ok HTTP/1.1\r\nHost: a\r\n\r\n"
	for _, request := range []string{
		"GET / HTTP/1.1\r\nHost: a\r\n\r\n" + next,
		"GET / HTTP/1.0\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\nExpect: 100-continue\r\n\r\n" + next,
	} {
		c, err := net.Dial("tcp", strings.TrimPrefix(p.URL, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		c.SetDeadline(time.Now().Add(time.Minute))
		io.WriteString(c, request)
		if got, err := io.ReadAll(c); len(got) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%q: got %q, %v", request, got, err)
		}
		c.Close()
	}
}

func TestStatus444ResetsTheStreamOfHTTP2(t *testing.T) {
	p := proxytest.Start(t, All, noResponse)
	h2 := &http.Transport{Protocols: new(http.Protocols)}
	h2.Protocols.SetUnencryptedHTTP2(true)
	defer h2.CloseIdleConnections()
	client := http.Client{Transport: h2, Timeout: time.Minute}
	if _, err := client.Get(p.URL); err == nil || !strings.Contains(err.Error(), "stream error") {
		t.Errorf("got %v, want a reset", err)
	}
	res, err := client.Get(p.URL + "/ok")
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
}
