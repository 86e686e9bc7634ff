package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// The backends count their requests together, and fail as many as the path has letters.
func TestAStatusIsRetriedAtAnotherBackend(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"http1", "http2"} {
		for _, page := range []string{"", "busy", strings.Repeat("busy", 100_000)} {
			var attempts atomic.Int64
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				switch {
				case r.URL.Path == "/500":
					attempts.Add(1)
					w.WriteHeader(500)
				case attempts.Add(1) < int64(len(r.URL.Path)):
					w.WriteHeader(503)
					io.WriteString(w, page)
				default:
					w.Write(body)
				}
			})
			var backends []string
			for range 3 {
				backends = append(backends, startDualBackend(t, handler).Listener.Addr().String())
			}
			c := startLab(t, labOptions{},
				withPoolKeys("protocol: "+protocol, routed("retry: { status: 502-504, attempts: 5 }", backends...))).dial()
			for _, test := range []struct {
				request, body, status, want string
				attempts                    int64
			}{
				{"GET /x", "", "200", "", 2},
				{"PUT /xx", "data", "200", "data", 3},
				{"GET /xxx", "", "503", page, 3},
				{"POST /x", "data", "503", page, 1},
				{"PUT /x", strings.Repeat("d", 70_000), "503", page, 1},
				{"GET /500", "", "500", "", 1},
			} {
				attempts.Store(0)
				c.send(fmt.Sprintf("%s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", test.request, len(test.body), test.body))
				c.response().want(t, test.status, test.want)
				if n := attempts.Load(); n != test.attempts {
					t.Errorf("%s, %s: %d attempts, want %d", protocol, test.request, n, test.attempts)
				}
			}
		}
	}
}
