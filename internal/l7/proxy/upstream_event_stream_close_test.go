package proxy

import (
	"testing"

	"github.com/cirque-lb/lb/l7"
)

// llama-server of llama.cpp 9222 closes the connection after each stream, although it announces keep-alive. Here its FIN
// is so late that the next request would always come first.
func TestAConnectionIsNotReusedAfterAnEventStream(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5, max=100\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n" +
			"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n")
		c.r.ReadByte()
	})
	retypes := l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { r.Header.Set("Content-Type", "text/plain"); return nil }}
	for _, f := range []l7.Filter{{}, retypes} {
		client := startLab(t, withF(f), routed("filters: [f: {}]", o.addr)).dial()
		for range 3 {
			client.send("POST /v1/completions HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").response().want(t, "200", "data: [DONE]\n\n")
		}
	}
}
