package proxy

import (
	"strings"
	"testing"
)

func TestOneClientCannotKeepAllPlacesOfABackend(t *testing.T) {
	upload := "POST /slow HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.1\r\nContent-Length: 9\r\n\r\nx"
	for name, c := range map[string]struct{ limits, request string }{
		"stalled uploads": {"per_backend: 4, wait: 5s", upload},
		"slow responses":  {"requests: 4, wait: 2s", requestFor("192.0.2.1", "/slow")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != "" && !strings.Contains(head, "/slow"); head = c.request() {
					c.send(ok)
				}
				c.readAll()
			})
			l := startLab(t, labOptions{threads: 2}, "trusted: [127.0.0.1/32]\n"+poolWithLimits(c.limits, o.addr))
			load := l.proxy.engine.View.Load().ByName["app"].Members[0].Load
			for range 12 {
				l.dial().send(c.request)
			}
			l.await(func() bool { return load.Requests.Load() == 12 && load.Pending.Load() > 0 })
			l.dial().send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
		})
	}
}
