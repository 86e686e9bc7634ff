package proxy

import (
	"fmt"
	"strings"
	"testing"
)

func TestRepeatedValuesAreRejectedOnlyIfFiltersDiffer(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{},
		strings.Replace(routed("", startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")).addr), "routes:\n", `routes:
  - { match: { path: /guarded, header: { x-debug: "1" } }, respond: { status: 403 } }
  - { match: { path: /guarded, query: { action: delete } }, respond: { status: 403 } }
`, 1))
	for _, c := range []struct{ target, fields, want string }{
		{"/guarded", "", "200"},
		{"/guarded", "X-Debug: 0\r\nX-Debug: 1\r\n", "403"},
		{"/guarded", "X-Debug: 1\r\nX-Debug: 0\r\n", "403"},
		{"/guarded", "X-Debug: 0\r\nX-Debug: 2\r\n", "200"},
		{"/guarded?action=view&action=delete", "", "403"},
		{"/guarded?x=1;action=delete", "", "400"},
		{"/guarded?%20+action=delete", "", "400"},
		{"/guarded?x=1;action=view;y", "", "200"},
		{"/open?x=1;action=delete&x=2", "X-Debug: 0\r\nX-Debug: 1\r\n", "200"},
	} {
		request := fmt.Sprintf("GET %s HTTP/1.1\r\nHost: a.example\r\n%s\r\n", c.target, c.fields)
		if got := l.dial().send(request).response(); !strings.HasPrefix(got.status, "HTTP/1.1 "+c.want) {
			t.Errorf("%s %q: got %s, want %s", c.target, c.fields, got.status, c.want)
		}
	}
}
