package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// The model of a splice: both sides get the bytes of the other, the log has their number, and a reset leaves a prefix that
// does not look complete. Many transfers share the pipe of a loop, while two proxies pass the connections back and forth.

// flow is one direction of a transfer.
type flow struct {
	data  string
	slow  bool          // its receiver pauses
	reset bool          // its sender resets the connection before the last byte
	begun chan struct{} // closed when the receiver has the first byte, or has failed
}

func randomFlow() *flow {
	var key [32]byte
	copy(key[:], strconv.FormatUint(rand.Uint64(), 16))
	b := make([]byte, 2+rand.N([]int{300, 100 << 10, 2 << 20, 2 << 20}[rand.N(4)]))
	rand.NewChaCha8(key).Read(b)
	return &flow{data: string(b), slow: rand.N(3) == 0, begun: make(chan struct{})}
}

func (f *flow) send(c *peer) {
	for rest := f.data[:len(f.data)-1]; rest != ""; {
		n := min(len(rest), 1+rand.N(400<<10))
		c.send(rest[:n])
		rest = rest[n:]
	}
	if !f.reset {
		c.send(f.data[len(f.data)-1:])
		return
	}
	select {
	case <-f.begun:
	case <-time.After(2 * patience):
	}
	c.Reset()
}

// receive reads the flow. In a stream, a FIN must follow it.
func (f *flow) receive(c *peer, stream bool) error {
	begin := sync.OnceFunc(func() { close(f.begun) })
	defer begin()
	var got bytes.Buffer
	var err error
	for piece := 1; err == nil && (stream || got.Len() < len(f.data)); piece = 1 + rand.N(128<<10) {
		if !stream {
			piece = min(piece, len(f.data)-got.Len())
		}
		c.SetReadDeadline(time.Now().Add(2 * patience))
		_, err = io.CopyN(&got, c.r, int64(piece))
		begin()
		if f.slow {
			time.Sleep(rand.N(4 * time.Millisecond))
		}
	}
	complete := got.Len() == len(f.data) && (err == nil || err == io.EOF)
	if !strings.HasPrefix(f.data, got.String()) || complete == f.reset || f.reset && stream && err == io.EOF {
		return fmt.Errorf("%d of %d bytes arrived, or others (reset: %v): %v", got.Len(), len(f.data), f.reset, err)
	}
	return nil
}

// duplex sends one flow and a FIN, and receives the other. Beside a reset only one direction has data, because a write would
// consume the error.
func duplex(c *peer, out, in *flow, afterFIN bool) error {
	switch {
	case in.reset:
		return in.receive(c, true)
	case out.reset:
		out.send(c)
		return nil
	case afterFIN:
		defer out.send(c)
		return in.receive(c, true)
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() { out.send(c); c.closeWrite() })
	return in.receive(c, true)
}

// spliceCase is one transfer.
type spliceCase struct {
	kind     string // tcp, tunnel, http
	up, down *flow
	served   chan error
}

func randomSpliceCase() *spliceCase {
	k := &spliceCase{[]string{"tcp", "tunnel", "http"}[rand.N(3)], randomFlow(), randomFlow(), make(chan error, 1)}
	if k.kind != "tunnel" && rand.N(4) == 0 {
		[]*flow{k.up, k.down}[rand.N(2)].reset = true
	}
	return k
}

func (k *spliceCase) backend(c *peer) error {
	switch k.kind {
	case "http":
		if err := k.up.receive(c, false); err != nil || k.up.reset {
			return err
		}
		k.down.send(c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", len(k.down.data))))
		return nil
	case "tunnel":
		c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
	}
	return duplex(c, k.down, k.up, rand.N(2) == 0)
}

// client begins with head, which names the case.
func (k *spliceCase) client(c *peer, head string) error {
	switch k.kind {
	case "http":
		k.up.send(c.send(fmt.Sprintf("%sContent-Length: %d\r\n\r\n", head, len(k.up.data))))
		if k.up.reset {
			return nil
		}
		c.head()
		return k.down.receive(c, false)
	case "tunnel":
		c.send(head + "Connection: upgrade\r\nUpgrade: echo\r\n\r\n").head()
	default:
		c.send(head + "\r\n")
	}
	return duplex(c, k.up, k.down, false)
}

const spliceDocument = `
listeners:
  web: { bind: "127.0.0.1:1" }
  raw: { bind: "127.0.0.1:2", protocol: tcp, pool: raw }
routes: [{ pool: app }]
pools:
  app: { backends: ["%[1]s"] }
  raw: { backends: ["%[1]s"] }
`

func TestSplicesKeepEveryByteAndItsCount(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, moves := range []bool{false, true} {
		t.Run(fmt.Sprint("handovers: ", moves), func(t *testing.T) { playSplices(t, moves) })
	}
}

func playSplices(t *testing.T, moves bool) {
	cases := make([]*spliceCase, 60)
	for i := range cases {
		cases[i] = randomSpliceCase()
	}
	o := startOrigin(t, func(c *peer) {
		for i := 0; ; {
			if _, err := fmt.Sscanf(c.request(), "GET /%d ", &i); err != nil {
				return
			}
			cases[i].served <- cases[i].backend(c)
			if cases[i].kind != "http" {
				return
			}
		}
	})
	s := &shuttle{t: t}
	s.ctx, s.fail = context.WithCancelCause(t.Context())
	var logs [2]*logLines
	for i := range s.labs {
		s.labs[i] = startLab(t, labOptions{}, fmt.Sprintf(spliceDocument, o.addr))
		logs[i] = s.labs[i].startLog()
	}
	s.labs[0].letTimeFlow() // before a reset, the proxy polls until its output is acknowledged
	raw := &lab{t: t, addr: s.labs[0].addListener("raw")}
	var mover, clients sync.WaitGroup
	if moves {
		mover.Go(s.run)
	}
	var next atomic.Int64
	for range 6 {
		clients.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(cases)) && s.ctx.Err() == nil; i = next.Add(1) - 1 {
				k, to := cases[i], s.labs[0]
				if k.kind == "tcp" {
					to = raw
				}
				c := to.dial()
				err := k.client(c, spliceHead(int(i)))
				if err == nil {
					err = <-k.served
				}
				c.Close()
				if err != nil {
					s.fail(fmt.Errorf("%s: %w", k.kind, err))
				}
			}
		})
	}
	clients.Wait()
	s.fail(nil)
	mover.Wait()
	if err := context.Cause(s.ctx); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	wantSpliceCounts(t, cases, logs)
}

func spliceHead(i int) string { return fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a\r\n", i) }

// wantSpliceCounts reads the logs until each transfer without a reset has had a line with its sizes.
func wantSpliceCounts(t *testing.T, cases []*spliceCase, logs [2]*logLines) {
	missing := map[[2]any]string{}
	for i, k := range cases {
		in := len(k.up.data)
		if k.kind == "tcp" {
			in += len(spliceHead(i) + "\r\n")
		}
		if !k.up.reset && !k.down.reset {
			missing[[2]any{float64(in), float64(len(k.down.data))}] = k.kind
		}
	}
	for timeout := time.After(2 * patience); len(missing) > 0; {
		var line map[string]any
		select {
		case line = <-logs[0].lines:
		case line = <-logs[1].lines:
		case <-timeout:
			t.Fatalf("no log lines with the sizes %v", missing)
		}
		delete(missing, [2]any{line["bytes_in"], line["bytes_out"]})
	}
}

func TestFiltersReadEveryByteOfLongBodies(t *testing.T) {
	t.Parallel()
	const size = 4 << 20
	upper := func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return bytes.ToUpper(p), nil }
	message, want := fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)), strings.Repeat("X", size)
	o := startOrigin(t, func(c *peer) {
		if got := c.response().body; got != want { // a request has the same framing
			t.Errorf("the backend got %q", shorten(got))
		}
		c.send("HTTP/1.1 200 OK\r\n" + message)
	})
	filters := map[string]l7.Filter{"f": {RequestBody: upper, ResponseBody: upper}}
	l := startLab(t, labOptions{filters: filters}, routeWithFilters([]string{"f"}, o.addr))
	if got := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\n" + message).response().body; got != want {
		t.Errorf("the client got %q", shorten(got))
	}
}

func TestARequestBehindASplicedBodyIsARequest(t *testing.T) {
	t.Parallel()
	const size = 1<<20 + 777
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if field(head, "x-forwarded-for") == "" || c.body(size) != strings.Repeat("x", size) {
				t.Errorf("the backend got %q", head)
			}
			c.send(ok)
		}
	})
	c := startLab(t, labOptions{}, fmt.Sprintf(spliceDocument, o.addr)).dial()
	c.send(strings.Repeat(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)), 4))
	for range 4 {
		if got := c.response().status; got != "HTTP/1.1 200 OK" {
			t.Fatalf("got %q", got)
		}
	}
}

// A splice stops at the end of a body, and so does not see that the backend has sent more.
func TestBytesBehindASplicedBodyAreNoResponse(t *testing.T) {
	t.Parallel()
	const size = 1<<20 + 777
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size-1)))
			c.send("x" + ok) // one segment
		}
	})
	l := startLab(t, labOptions{}, fmt.Sprintf(spliceDocument, o.addr))
	c := l.dial().send(strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 8))
	for range 8 {
		if head := c.head(); !strings.Contains(head, strconv.Itoa(size)) || c.body(size) != strings.Repeat("x", size) {
			t.Fatalf("got %q", head)
		}
	}
}
