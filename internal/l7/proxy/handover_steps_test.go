package proxy

import (
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// twoProxies pass all connections to each other.
type twoProxies struct {
	t           *testing.T
	holder, far *lab
}

func startTwoProxies(t *testing.T, o labOptions, document string) *twoProxies {
	return &twoProxies{t, startLab(t, o, document), startLab(t, o, document)}
}

func (p *twoProxies) move() {
	p.t.Helper()
	moveAll(p.t, p.holder, p.far)
	p.holder.proxy.EndExport()
	p.holder, p.far = p.far, p.holder
}

// wantEmpty checks that all requests and connections have left the counts.
func (p *twoProxies) wantEmpty() {
	p.t.Helper()
	for _, l := range []*lab{p.holder, p.far} {
		l.await(func() bool {
			s := l.proxy.Stats()
			return s.Connections == 0 && s.Requests == 0 && l.active() == 0
		})
	}
}

// startPassiveOrigin starts a backend whose connections the test serves itself.
func startPassiveOrigin(t *testing.T) (addr string, accepted chan *peer) {
	accepted = make(chan *peer, 8)
	return startOrigin(t, func(p *peer) { accepted <- p; <-t.Context().Done() }).addr, accepted
}

// readThrough reports whether text arrives, and reads up to its end.
func (p *peer) readThrough(text string) (got string, found bool) {
	for !strings.HasSuffix(got, text) {
		next := p.body(1)
		got += next
		if len(next) != 1 {
			return got, false
		}
	}
	return got, true
}

// In a step, the client (c) or the backend (b) sends (>), receives (<), sends FIN (.), receives it ($), or accepts (+).
// All connections move after each step in which something was received.
func TestHTTP1ExchangesMoveAtEachStep(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const (
		get, post = "c>GET /1 HTTP/1.1\r\nHost: a\r\n\r\n", "c>POST / HTTP/1.1\r\nHost: a\r\n"
		head      = "b<\r\n\r\n"
		sized     = "b>HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
		chunked   = "b>HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
		switched  = "b>HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
	)
	for name, steps := range map[string][]string{
		"Expect": {post + "Expect: 100-continue\r\nContent-Length: 2\r\n\r\n", "b+", head,
			"b>HTTP/1.1 100 Continue\r\n\r\n", "c<100 Continue",
			"c>X", "b<X", "c>Y", "b<Y", sized + "ok", "c<ok"},
		"pipelining": {get + "GET /2 HTTP/1.1\r\nHost: a\r\n\r\nGET /3 HT", "b+", head, sized +
			"<1", "b+", "b</2", sized + "<2", "c<<1", "c<<2",
			"c>TP/1.1\r\nHost: a\r\n\r\n", "b+", "b</3", sized + "<3", "c<<3"},
		"HEAD":           {"c>HEAD / HTTP/1.1\r\nHost: a\r\n\r\n", "b+", head, sized, "c<\r\n\r\n", get, "b+", head, sized + "ok", "c<ok"},
		"until close":    {get, "b+", head, "b>HTTP/1.1 200 OK\r\n\r\nX", "c<1\r\nX\r\n", "b>Y", "c<1\r\nY\r\n", "b.", "c<0\r\n\r\n"},
		"HTTP/1.0":       {"c>GET / HTTP/1.0\r\n\r\n", "b+", head, chunked + "2\r\nX", "c<\r\n\r\nX", "b>Y\r\n0\r\n\r\n", "c<Y", "c$"},
		"half-close":     {get, "c.", "b+", head, sized + "X", "c<X", "b>Y", "c<Y", "c$"},
		"early response": {post + "Content-Length: 9\r\n\r\nX", "b+", "b<\r\n\r\nX", sized + "Y", "c<\r\n\r\nY", "c>Z", "b<Z", "b>!"},
		"split trailers": {post + "Transfer-Encoding: chunked\r\n\r\n1\r\nX\r\n0\r\nA: b\r\nC", "b+", "b<1\r\nX\r\n", "c>: d\r\n\r\n",
			"b<A: b\r\nC: d\r\n\r\n", chunked + "1\r\nY\r\n0\r\nE: f\r\nG", "c<1\r\nY\r\n", "b>: h\r\n\r\n", "c<E: f\r\nG: h\r\n\r\n"},
		"tunnel, client ends":  {"c>" + upgradeToEcho + "X", "b+", head, switched, "b<X", "c.", "b$", "b>Y", "c<\r\n\r\nY", "b.", "c$"},
		"tunnel, backend ends": {"c>" + upgradeToEcho, "b+", head, switched + "X", "c<\r\n\r\nX", "b.", "c$", "c>Y", "b<Y", "c.", "b$"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, accepted := startPassiveOrigin(t)
			p := startTwoProxies(t, labOptions{}, listening("half_close: serve", pool(addr)))
			sides := map[byte]*peer{'c': p.holder.dial()}
			for _, step := range steps {
				switch side, text := sides[step[0]], step[2:]; step[1] {
				case '+':
					sides['b'] = <-accepted
				case '>':
					side.send(text)
				case '.':
					side.closeWrite()
				case '$':
					if rest := side.readAll(); strings.HasSuffix(rest, ">") {
						t.Fatalf("step %q: got %q", step, rest)
					}
					p.move()
				case '<':
					if got, found := side.readThrough(text); !found {
						t.Fatalf("step %q: got %q", step, got)
					}
					p.move()
				}
			}
			sides['c'].Close()
			p.wantEmpty()
		})
	}
}

// startRawPair returns both ends of HTTP/2 connections through the proxies, after the backend has got this head.
func startRawPair(t *testing.T, end bool, head ...string) (p *twoProxies, client, backend *raw) {
	accepted := make(chan *raw, 1)
	o := startRawOrigin(t, func(r *raw, _ int) { accepted <- r; <-t.Context().Done() },
		http2.Setting{ID: http2.SettingEnableConnectProtocol, Val: 1})
	p = startTwoProxies(t, labOptions{}, poolH2("http2", o.addr))
	client = p.holder.raw()
	client.head(1, end, head...)
	backend = <-accepted
	backend.next()
	return p, client, backend
}

func TestAWebSocketOverHTTP2MovesAtEachStep(t *testing.T) {
	t.Parallel()
	p, client, backend := startRawPair(t, false, append([]string{":protocol", "websocket"}, request("CONNECT", "/")...)...)
	p.move()
	backend.head(1, false, ":status", "200")
	client.want("HEADERS 1 :status=200")
	p.move()
	backend.fr.WriteData(1, true, []byte("x"))
	client.want(`DATA 1 "x" end`)
	p.move()
	client.fr.WriteData(1, true, []byte("y"))
	backend.want(`DATA 1 "y" end`, "EOF")
	client.c.Close()
	p.wantEmpty()
}

func TestStreamsAreCancelledAfterAMove(t *testing.T) {
	t.Parallel()
	p, client, backend := startRawPair(t, false, request("POST", "/")...)
	for _, id := range []uint32{3, 5} {
		client.head(id, false, request("POST", "/")...)
		backend.next()
	}
	p.move()
	client.fr.WriteRSTStream(1, http2.ErrCodeCancel)
	backend.want("RST 1 CANCEL")
	p.move()
	backend.head(1, false, ":status", "200") // it has crossed the reset
	backend.head(3, true, ":status", "204")
	client.want("HEADERS 3 :status=204 end")
	backend.want("RST 3 CANCEL")
	p.move()
	client.fr.WriteData(3, true, []byte("the rest of the request"))
	backend.head(5, false, ":status", "200")
	client.want("HEADERS 5 :status=200")
	p.move()
	backend.fr.WriteRSTStream(5, http2.ErrCodeCancel)
	client.want("RST 5 INTERNAL_ERROR")
	client.c.Close()
	p.wantEmpty()
}
