package proxy

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startStrictOrigin is an HTTP/2 backend that closes a connection when a field is longer
// than 8 KiB, as nginx does. killed counts those connections.
func startStrictOrigin(t *testing.T, end func(r *raw, id uint32), killed *atomic.Int64) *origin {
	return startOrigin(t, func(p *peer) {
		preface := make([]byte, len(http2.ClientPreface))
		if _, err := p.Read(preface); err != nil {
			return
		}
		r := newRawEnd(t, p.Conn)
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			head, ok := f.(*http2.MetaHeadersFrame)
			if !ok {
				continue
			}
			if slices.ContainsFunc(head.Fields, func(f hpack.HeaderField) bool { return len(f.Value) > 8<<10 }) {
				killed.Add(1)
				end(r, head.StreamID)
				return
			}
			r.head(head.StreamID, false, ":status", "200")
			r.fr.WriteData(head.StreamID, true, []byte("ok"))
		}
	})
}

func TestLongHeadsDoNotFailOtherRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, end := range map[string]func(r *raw, id uint32){
		"GOAWAY that names the stream": func(r *raw, id uint32) { r.fr.WriteGoAway(id, http2.ErrCodeEnhanceYourCalm, nil) },
		"GOAWAY that names none":       func(r *raw, _ uint32) { r.fr.WriteGoAway(0, http2.ErrCodeProtocol, nil) },
		"the connection's end":         func(*raw, uint32) {},
	} {
		t.Run(name, func(t *testing.T) {
			var killed atomic.Int64
			a, b := startStrictOrigin(t, end, &killed), startStrictOrigin(t, end, &killed)
			l := startLab(t, labOptions{}, poolH2("http2", a.addr, b.addr))
			stop := make(chan bool)
			var others sync.WaitGroup
			for range 4 {
				others.Go(func() {
					c := l.dial()
					for {
						select {
						case <-stop:
							return
						default:
							c.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx").response().want(t, "200", "ok")
						}
					}
				})
			}
			const attacks = 20
			field := func(n int) string { return "X-Long: " + strings.Repeat("x", n) + "\r\n" }
			for i := range attacks {
				if i%5 == 0 { // a longer head, whose fields the backend accepts
					l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n"+strings.Repeat(field(4000), 5)+"\r\n").response().want(t, "200", "ok")
				}
				l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n"+field(9000)+"\r\n").response().want(t,
					"502", "502 Bad Gateway: upstream_reset\n")
			}
			close(stop)
			others.Wait()
			if n := killed.Load(); n != attacks {
				t.Errorf("%d requests ended %d connections", attacks, n)
			}
		})
	}
}

func TestHeaderListSizesOfBackendsAreRespected(t *testing.T) {
	t.Parallel()
	var seen atomic.Int64
	o := startRawOrigin(t, func(r *raw, _ int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			seen.Add(1)
			r.head(id, true, ":status", "204")
		}
	}, http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 2000})
	c := startLab(t, labOptions{}, poolH2("http2", o.addr)).dial()
	c.send("GET / HTTP/1.1\r\nHost: a\r\nX-Long: "+strings.Repeat("x", 2000)+"\r\n\r\n").response().want(t,
		"431", "431 Request Header Fields Too Large: head_too_large\n")
	c.get("/").want(t, "204", "")
	if n := seen.Load(); n != 1 {
		t.Errorf("%d requests reached the backend, want 1", n)
	}
}

func TestLongHeadsShareConnectionsAfterOneWasAccepted(t *testing.T) {
	t.Parallel()
	o := startH2Origin(t, 0, echoH2)
	c := startLab(t, labOptions{}, poolH2("http2", o.addr)).dial()
	for range 20 {
		if r := c.send("GET / HTTP/1.1\r\nHost: a\r\nCookie: " + strings.Repeat("x", 15_000) +
			"\r\n\r\n").response(); !strings.HasPrefix(r.status, "HTTP/1.1 200") {
			t.Fatalf("got %q", r.status)
		}
	}
	if n := o.conns.Load(); n != 2 {
		t.Errorf("%d connections, want 2", n)
	}
}
