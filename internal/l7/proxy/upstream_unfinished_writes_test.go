package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// startManualOrigin returns a backend that passes each connection to the test, after the first request's head.
func startManualOrigin(t *testing.T, asked chan *peer) string {
	return startOrigin(t, func(c *peer) {
		if c.request() != "" {
			asked <- c
			c.readAll()
		}
	}).addr
}

func TestOnlyReadsAreRepeatedAfterATimeoutUnlessTheRouteSetsAnAttempt(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ method, timeout, want string }{
		{"GET", "request: 5s", "200"}, {"OPTIONS", "request: 5s", "200"}, {"PUT", "request: 5s", "504"},
		{"DELETE", "request: 5s", "504"}, {"PUT", "attempt: 5s", "200"},
	} {
		asked := make(chan *peer, 2)
		l := startLab(t, labOptions{}, routed("timeout: { "+c.timeout+" }", startManualOrigin(t, asked), startManualOrigin(t, asked)))
		client := l.dial().send(c.method + " / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
		<-asked
		l.advance(6 * time.Second)
		if c.want == "200" {
			(<-asked).send(ok)
		}
		if head := client.head(); !strings.HasPrefix(head, "HTTP/1.1 "+c.want) {
			t.Errorf("%s with %s: got %q, want %s", c.method, c.timeout, head, c.want)
		}
	}
}

func TestADrainEndsStreamsFirstAndCountsTheRequestsThatItCuts(t *testing.T) {
	t.Parallel()
	const events = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
	asked := make(chan *peer, 1)
	addr := startManualOrigin(t, asked)
	l := startLab(t, labOptions{}, pool(addr))
	start := func(method, fields, response string) (client, backend *peer) {
		client, backend = l.dial().send(method+" / HTTP/1.1\r\nHost: a\r\n"+fields+"\r\n"), <-asked
		if response != "" {
			backend.send(response)
			client.head()
		}
		return client, backend
	}
	expectCounts := func(want string) {
		t.Helper()
		l.await(func() bool {
			b := l.proxy.Stats().Backends[0]
			return fmt.Sprintf("%d active, %d aborted, %d unfinished", b.Active, b.Aborted, b.Unfinished) == want
		})
	}
	drain := func(a state.Admin) {
		l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: addr}: a}})
	}
	start("GET", "", events)
	start("GET", "Accept: text/event-stream\r\n", "")
	start("GET", "Connection: upgrade\r\nUpgrade: chat\r\n", "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n")
	start("POST", "Content-Type: application/grpc-web\r\nContent-Length: 0\r\n",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
	start("GET", "", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
	start("PUT", "Content-Length: 5\r\n", "")
	call, callBackend := start("POST", "Content-Type: application/grpc-web\r\nContent-Length: 0\r\n", "")
	_, lateStream := start("GET", "", "")

	drain(state.Admin{Drain: true, CutStreams: true})
	expectCounts("4 active, 4 aborted, 0 unfinished")
	callBackend.send(ok)
	call.response().want(t, "200", "ok")
	lateStream.send(events)
	expectCounts("2 active, 5 aborted, 0 unfinished")
	drain(state.Admin{Drain: true, CutStreams: true, Cut: true})
	expectCounts("0 active, 7 aborted, 2 unfinished")
}
