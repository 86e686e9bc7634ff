package proxy

import (
	"io"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
)

// heldStream is a request that a backend has not answered yet.
type heldStream struct {
	conn *raw
	id   uint32
}

func (s heldStream) answer() { s.conn.head(s.id, true, ":status", "200") }

// startHoldingOrigin returns an HTTP/2 backend that leaves its requests to the test.
func startHoldingOrigin(t *testing.T) (addr string, streams chan heldStream) {
	streams = make(chan heldStream, 10)
	return startOrigin(t, func(p *peer) {
		if _, err := io.ReadFull(p.Conn, make([]byte, len(http2.ClientPreface))); err != nil {
			return
		}
		r := newRawEnd(t, p.Conn)
		for f, err := r.fr.ReadFrame(); err == nil; f, err = r.fr.ReadFrame() {
			if head, ok := f.(*http2.MetaHeadersFrame); ok {
				streams <- heldStream{r, head.StreamID}
			}
		}
	}).addr, streams
}

func TestClientsStopSharingConnectionsAfterABackendAsksForCalm(t *testing.T) {
	t.Parallel()
	for keys, wantApart := range map[string]bool{"": true, "connections: { per_backend: 1 }, ": false} {
		addr, streams := startHoldingOrigin(t)
		l := startLab(t, labOptions{}, strings.Replace(poolH2("http2", addr), "backends:", keys+"backends:", 1))
		post := func() (*peer, heldStream) {
			return l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"), <-streams
		}
		areApart := func() bool {
			a, first := post()
			b, second := post()
			first.answer()
			second.answer()
			a.response().want(t, "200", "")
			b.response().want(t, "200", "")
			return first.conn != second.conn
		}
		if areApart() {
			t.Fatal("clients are apart from the start")
		}
		c, s := post()
		s.conn.fr.WriteGoAway(s.id, http2.ErrCodeEnhanceYourCalm, nil)
		s.conn.c.Close()
		c.response().want(t, "502", "502 Bad Gateway: upstream_reset\n")
		if got := areApart(); got != wantApart {
			t.Errorf("with %q, clients are apart: %v", keys, got)
		}
		l.advance(11 * time.Minute)
		if areApart() {
			t.Error("clients stay apart for good")
		}
	}
}
