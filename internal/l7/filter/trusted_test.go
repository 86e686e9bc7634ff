package filter

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestTheClientIsTheOneThatTrustedProxiesReport(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Real-Ip"], r.Header["X-Forwarded-For"], r.Header["X-Cdn"], r.Header["X.cdn"], r.Header["Forwarded"])
	})
	files := map[string][]byte{"near.lst": []byte("127.0.0.1\n"), "far.lst": []byte("192.0.2.0/24\n")}
	const own = "for=127.0.0.1;proto=http;host=a]"
	for _, c := range []struct{ trusted, value, want string }{
		{"{ from: [10.0.0.0/8, { file: near.lst }], header: X-CDN }", "203.0.113.7",
			"[203.0.113.7] [203.0.113.7, 127.0.0.1] [203.0.113.7] [] [for=203.0.113.7, " + own},
		{"{ from: 127.0.0.0/8, header: x-cdn }", "6.6.6.6, 2001:db8::1",
			`[2001:db8::1] [2001:db8::1, 127.0.0.1] [6.6.6.6, 2001:db8::1] [] [for="[2001:db8::1]", ` + own},
		{"{ from: 127.0.0.0/8, header: x-cdn }", "unknown", "[127.0.0.1] [127.0.0.1] [unknown] [] [" + own},
		{"{ from: { file: far.lst }, header: x-cdn }", "203.0.113.7", "[127.0.0.1] [127.0.0.1] [] [] [" + own},
		{"[127.0.0.0/8]", "a", "[198.51.100.1] [198.51.100.1, 127.0.0.1] [a] [b] [for=198.51.100.1, " + own},
		{"[]", "a", "[127.0.0.1] [127.0.0.1] [a] [b] [" + own},
	} {
		p := proxytest.StartWithFiles(t, All, files, "proxy_headers: { forwarded: true }\ntrusted: "+c.trusted+"\n"+
			through(`headers: { request: { set: { x-real-ip: "{client}" } } }`, backend))
		head := "GET / HTTP/1.1\r\nHost: a\r\nX-Real-IP: 6.6.6.6\r\nX-Forwarded-For: 198.51.100.1\r\nX.CDN: b\r\nX-CDN: " + c.value
		if got := text(t, sendHead(t, p.Addr, head)); got != c.want {
			t.Errorf("%s:\ngot  %s\nwant %s", c.trusted, got, c.want)
		}
	}
}
