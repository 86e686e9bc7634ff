package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// threadH2 holds a thread's HTTP/2 state.
type threadH2 struct {
	Timeouts TimeoutsH2
	groups   map[*Endpoint]*groupH2
	requests freelist.List[RequestH2, *RequestH2]
}

func newThreadH2() threadH2 {
	return threadH2{Timeouts: DefaultTimeoutsH2, groups: map[*Endpoint]*groupH2{}}
}

// TimeoutsH2 holds the timeouts for HTTP/2 connections. Only tests change the defaults.
type TimeoutsH2 struct {
	// Idle is how long a client connection may stay open without streams.
	Idle time.Duration
	// Check is the interval between checks on a connection that has streams.
	Check time.Duration
	// LingerSilence applies when the response has been sent but the client has not finished its upload. If the client
	// sends nothing for this long, the stream is reset.
	LingerSilence time.Duration
	// GoawayDelay is the time between the first GOAWAY, which still allows new streams, and the final one.
	GoawayDelay time.Duration
	// A draining connection may hold back the ends of its responses, so that the client starts no new requests before
	// GOAWAY (see h2_drain.go). EndDelay limits that delay.
	EndDelay time.Duration
	// Priority is how long an HTTP/2 or HTTP/3 stream may be held back in favour of streams with a higher priority.
	// After that it gets an equal share, because backends abort a response that makes hardly any progress.
	Priority time.Duration
	// PingAfter is how long a backend may be silent before it gets a PING, and also how much time the backend then has
	// to reply.
	PingAfter time.Duration
}

var DefaultTimeoutsH2 = TimeoutsH2{
	Idle:          5 * time.Minute,
	Check:         5 * time.Second,
	LingerSilence: 250 * time.Millisecond,
	GoawayDelay:   time.Second,
	EndDelay:      time.Second,
	Priority:      20 * time.Second,
	PingAfter:     10 * time.Second,
}

// WriteAheadH2 is the number of bytes in the transport's buffer at which flush stops writing.
const WriteAheadH2 = 64 << 10

// WriteH2 is like conn.Write for a connection on tr, but passes a large piece straight to tr. The piece is then copied
// only once and needs one system call. The caller must flush conn, as after Write.
func (t *Thread) WriteH2(tr loop.Transport, conn *h2.Conn, s *h2.Stream, p []byte, end bool) {
	if len(p) < 2*LargeRead || len(p) > loop.MaxIO || tr.Blocked() || tr.Buffered() >= WriteAheadH2 {
		conn.Write(s, p, end)
		return
	}
	out := conn.AppendWrite(t.Loop.Buffer(conn.AppendSize(len(p))), s, p, end)
	tr.WriteMutable(out)
	t.Loop.Recycle(out)
}
