package proxy

import (
	"fmt"
	"strings"
	"testing"
)

// No spelling of a path avoids the route with the filters for its resource.
func TestNoSpellingOfAPathAvoidsItsRoute(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for line, _, _ := strings.Cut(c.request(), "\n"); line != ""; line, _, _ = strings.Cut(c.request(), "\n") {
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(line), line))
		}
	})
	document := strings.Replace(routed("", o.addr), "routes:\n",
		"routes:\n  - { match: { path: /auth/ }, respond: { status: 401 } }\n  - { match: { path: \"=/~me\" }, respond: { status: 202 } }\n", 1)
	for _, normalize := range []string{"", ", normalize: true"} {
		c := startLab(t, labOptions{}, strings.Replace(document, `"127.0.0.1:1"`, `"127.0.0.1:1"`+normalize, 1)).dial()
		for path, want := range map[string]string{
			"/auth/x": "401", "/%61uth/x": "401", "/%7Eme": "202",
			"//auth/x": "401", "/x/../auth/x": "401", "/%2e/auth/x": "401",
			"/auth%2fx": "400", "/x/..%2Fauth/x": "400", "/auth;a=b/x": "400", "/x/..;/auth/x": "400", "/x%5c..%5Cauth%5cx": "400",
			"/~me%00x": "400", "/~me%0a": "400", "/x%00y": "200", "/x%0A": "200",
			"//x//y": "200", "/x/../y": "200", "/a%2Fb;c=d": "200", "/x?y=/../auth/": "200", "/x?y=%2Fauth%2F": "200",
		} {
			if got := c.get(path); !strings.HasPrefix(got.status, "HTTP/1.1 "+want) {
				t.Errorf("%s%s: got %s, want %s", path, normalize, got.status, want)
			}
		}
	}
}

func TestBackendsGetTheExactPathWithoutNormalize(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		line, _, _ := strings.Cut(c.request(), "\n")
		c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(line), line))
	})
	for listener, want := range map[string]string{
		"":                  "GET /x/..//%61%2fb/?c=// HTTP/1.1",
		", normalize: true": "GET /a%2Fb/?c=// HTTP/1.1",
	} {
		l := startLab(t, labOptions{}, strings.Replace(routed("", o.addr), `"127.0.0.1:1"`, `"127.0.0.1:1"`+listener, 1))
		log := l.startLog()
		if got := l.dial().get("/x/..//%61%2fb/?c=//"); got.body != want {
			t.Errorf("%q: got %q, want %q", listener, got.body, want)
		}
		if line := <-log.lines; line["path"] != "/x/..//%61%2fb/?c=//" {
			t.Errorf("%q: the log has %v", listener, line["path"])
		}
	}
}
