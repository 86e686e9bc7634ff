package proxy

import (
	"net/http"
	"testing"
)

func TestFieldsWithAnUnderscoreAreKeptIfConfigured(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echoRequest)
	h1 := &http.Client{Timeout: patience}
	t.Cleanup(h1.CloseIdleConnections)
	for _, c := range []struct{ name, setting, want string }{
		{"by default none does", "", ""},
		{"all do but those that read like ours", "proxy_headers: { underscores: true }\n", "7"},
	} {
		l := startLab(t, labOptions{}, c.setting+pool(o.addr))
		_, one := l.do(h1, "GET", "/", nil, "tenant_id", "7", "X_Forwarded-For", "6.6.6.6", "content_length", "6")
		_, two := l.do(l.h2c(), "GET", "/", nil, "tenant_id", "7", "X_Forwarded-For", "6.6.6.6", "content_length", "6")
		for version, head := range map[string]string{"HTTP/1": one, "HTTP/2": two} {
			if got := field(head, "tenant_id"); got != c.want {
				t.Errorf("%s, %s: got %q, want %q", c.name, version, got, c.want)
			}
			if forged := field(head, "x_forwarded-for") + field(head, "content_length"); forged != "" {
				t.Errorf("%s, %s: the backend got\n%s", c.name, version, head)
			}
		}
	}
}
