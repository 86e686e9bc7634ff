package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/httpmsg"
)

func webSocketHead(path string) []string {
	return []string{":method", "CONNECT", ":protocol", "websocket", ":scheme", "http", ":authority",
		"a.example", ":path", path, "sec-websocket-version", "13"}
}

// acceptWebSocket accepts a WebSocket and echoes its data in upper case.
func acceptWebSocket(c *peer) {
	head := c.request()
	if strings.HasPrefix(head, "GET /other ") {
		c.send(ok)
		return
	}
	if field(head, "upgrade") != "websocket" || field(head, "sec-websocket-key") == "" || !strings.HasPrefix(head, "GET /chat ") {
		c.t.Errorf("the backend saw\n%s", head)
	}
	c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: " +
		httpmsg.WebSocketAccept(field(head, "sec-websocket-key")) + "\r\n\r\nhello")
	b := make([]byte, 100)
	for {
		n, err := c.r.Read(b)
		c.send(strings.ToUpper(string(b[:n])))
		if err != nil {
			return
		}
	}
}

func TestWebSocketsOverHTTP2ReachAnHTTP1Backend(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, acceptWebSocket)
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, false, webSocketHead("/chat")...)
	r.want("HEADERS 1 :status=200", `DATA 1 "hello"`)
	for _, s := range []string{"one", "two"} {
		r.fr.WriteData(1, false, []byte(s))
		r.want(`DATA 1 "` + strings.ToUpper(s) + `"`)
	}
	r.fr.WriteData(1, true, []byte("bye"))
	r.want(`DATA 1 "BYE"`, `DATA 1 "" end`)
	r.head(3, true, request("GET", "/other", "x", "y")...) // the connection serves further requests
	if got := r.next(); !strings.HasPrefix(got, "HEADERS 3") {
		t.Error(got)
	}
}

func TestWebSocketsOverHTTP2ReachAnHTTP1BackendWithTheUsualSpelling(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	l := startLab(t, labOptions{}, pool(addr))
	for _, key := range [][]string{nil, {"sec-websocket-key", httpmsg.WebSocketKey()}} {
		fields := append(webSocketHead("/chat"),
			"origin", "http://a.example", "sec-websocket-protocol", "chat", "sec-websocket-extensions", "permessage-deflate")
		l.raw().head(1, false, append(fields, key...)...)
		head := (<-accepted).request()
		for _, name := range []string{"Host", "Connection", "Upgrade", "Origin",
			"Sec-WebSocket-Key", "Sec-WebSocket-Version", "Sec-WebSocket-Protocol", "Sec-WebSocket-Extensions"} {
			if !strings.Contains(head, "\n"+name+": ") {
				t.Errorf("%s is missing in\n%s", name, head)
			}
		}
	}
}

// undici sends a key with its extended CONNECT, and closes the connection if the response
// has no matching accept field.
func TestWebSocketKeysOverHTTP2GetAnAcceptField(t *testing.T) {
	t.Parallel()
	const key, accept = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" // RFC 6455, section 1.3
	first := startOrigin(t, acceptWebSocket)
	second := startRawOrigin(t, acceptTunnel, http2.Setting{ID: http2.SettingEnableConnectProtocol, Val: 1})
	for name, document := range map[string]string{"HTTP/1 backend": pool(first.addr), "HTTP/2 backend": poolH2("http2", second.addr)} {
		for _, c := range []struct {
			name string
			more []string
			want string
		}{
			{"with a key", []string{"sec-websocket-key", key}, "HEADERS 1 :status=200 sec-websocket-accept=" + accept},
			{"with an empty key", []string{"sec-websocket-key", ""}, "HEADERS 1 :status=200"},
			{"without a key", nil, "HEADERS 1 :status=200"},
		} {
			t.Run(name+" "+c.name, func(t *testing.T) {
				r := startLab(t, labOptions{}, document).raw()
				r.head(1, false, append(webSocketHead("/chat"), c.more...)...)
				r.want(c.want)
			})
		}
	}
}

func TestRejectedWebSockets(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct{ origin, want string }{
		"403":              {"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n", "HEADERS 1 :status=403 end"},
		"200 is no tunnel": {"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", "HEADERS 1 :status=502 end"},
	} {
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, respondWith(x.origin))
			l := startLab(t, labOptions{}, pool(o.addr))
			r := l.raw()
			r.head(1, false, webSocketHead("/chat")...)
			r.want(x.want)
			l.outlast(timeoutsH2.LingerSilence)
			r.want("RST 1 NO_ERROR")
		})
	}
	t.Run("another protocol", func(t *testing.T) {
		l := startLab(t, labOptions{}, pool("127.0.0.1:1"))
		r := l.raw()
		kv := webSocketHead("/chat")
		kv[3] = "connect-udp"
		r.head(1, false, kv...)
		if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status=501") {
			t.Error(got)
		}
	})
	t.Run("data before the response", func(t *testing.T) {
		release := make(chan bool)
		defer close(release)
		o := startOrigin(t, func(c *peer) { c.request(); <-release })
		l := startLab(t, labOptions{}, pool(o.addr))
		r := l.raw()
		r.head(1, false, webSocketHead("/chat")...)
		r.fr.WriteData(1, false, []byte("early"))
		r.want("RST 1 PROTOCOL_ERROR")
	})
}

// acceptTunnel accepts a WebSocket over HTTP/2 and echoes its data in upper case.
func acceptTunnel(r *raw, _ int) {
	for {
		f, err := r.fr.ReadFrame()
		if err != nil {
			return
		}
		switch f := f.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				r.fr.WriteSettingsAck()
			}
		case *http2.MetaHeadersFrame:
			if f.PseudoValue("method") != "CONNECT" || f.PseudoValue("protocol") != "websocket" || f.PseudoValue("path") != "/chat" {
				r.t.Errorf("the backend saw %v", f.Fields)
			}
			r.head(f.StreamID, false, ":status", "200")
		case *http2.DataFrame:
			r.fr.WriteData(f.StreamID, f.StreamEnded(), []byte(strings.ToUpper(string(f.Data()))))
		}
	}
}

func TestWebSocketsReachAnHTTP2Backend(t *testing.T) {
	t.Parallel()
	o := startRawOrigin(t, acceptTunnel, http2.Setting{ID: http2.SettingEnableConnectProtocol, Val: 1})
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	t.Run("from HTTP/1", func(t *testing.T) {
		p := l.dial()
		head := p.send("GET /chat HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n").head()
		if !strings.HasPrefix(head, "HTTP/1.1 101 ") ||
			field(head, "sec-websocket-accept") != "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" || field(head, "upgrade") != "websocket" {
			t.Fatalf("got\n%s", head)
		}
		for _, s := range []string{"one", "two"} {
			if got := p.send(s).body(3); got != strings.ToUpper(s) {
				t.Errorf("got %q", got)
			}
		}
		p.Conn.(interface{ CloseWrite() error }).CloseWrite()
		if rest := p.readAll(); rest != "" {
			t.Errorf("got %q", rest)
		}
	})
	t.Run("from HTTP/2", func(t *testing.T) {
		r := l.raw()
		r.head(1, false, webSocketHead("/chat")...)
		r.want("HEADERS 1 :status=200")
		r.fr.WriteData(1, false, []byte("one"))
		r.want(`DATA 1 "ONE"`)
		r.fr.WriteData(1, true, []byte("bye"))
		r.want(`DATA 1 "BYE" end`)
	})
}

func upgradeTo(protocol string) string {
	return "GET /chat HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: " + protocol + "\r\n\r\n"
}

// nginx 1.22 and kube-apiserver 1.34 offer HTTP/2 without extended CONNECT, and accept upgrades only over HTTP/1.1.
func TestAnUpgradeUsesHTTP1IfTheBackendLacksExtendedConnect(t *testing.T) {
	t.Parallel()
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			fmt.Fprint(w, r.Proto)
			return
		}
		defer conn.Close()
		fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\nSec-WebSocket-Accept: %s\r\n\r\n",
			r.Header.Get("Upgrade"), httpmsg.WebSocketAccept(r.Header.Get("Sec-WebSocket-Key")))
		io.Copy(conn, conn)
	}))
	backend.EnableHTTP2, backend.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	backend.StartTLS()
	t.Cleanup(backend.Close)
	l := startLab(t, labOptions{}, poolTLS("insecure: true", "http2", backend.Listener.Addr().String()))
	for _, protocol := range []string{"websocket", "SPDY/3.1"} {
		p := l.dial()
		if head := p.send(upgradeTo(protocol)).head(); !strings.HasPrefix(head, "HTTP/1.1 101 ") || p.send("one").body(3) != "one" {
			t.Fatalf("%s: got\n%s", protocol, head)
		}
		l.dial().get("/").want(t, "200", "HTTP/2.0")
	}
	l.dial().send(upgradeTo("TLS/1.2")).response().want(t, "200", "HTTP/2.0")
	r := l.raw()
	r.head(1, false, webSocketHead("/chat")...)
	r.want("HEADERS 1 :status=200")
	r.fr.WriteData(1, false, []byte("one"))
	r.want(`DATA 1 "one"`)
}

func TestABackendWithOnlyHTTP2GetsTheRequestWithoutItsUpgrade(t *testing.T) {
	t.Parallel()
	o := startH2Origin(t, 100, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) })
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	for range 20 {
		l.dial().send(upgradeTo("websocket")).response().want(t, "200", "HTTP/2.0")
	}
}
