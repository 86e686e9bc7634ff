package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// threadH2 is the state of a thread for HTTP/2.
type threadH2 struct {
	Timeouts TimeoutsH2
	groups   map[*Endpoint]*groupH2
	requests freelist.List[RequestH2, *RequestH2]
}

func newThreadH2() threadH2 {
	return threadH2{Timeouts: DefaultTimeoutsH2, groups: map[*Endpoint]*groupH2{}}
}

// TimeoutsH2 are the timeouts of HTTP/2 connections. Tests use others.
type TimeoutsH2 struct {
	Idle          time.Duration // client connection without streams
	Check         time.Duration // interval of the checks of a connection with streams
	LingerSilence time.Duration // silence after which the rest of an answered request is cancelled
	Stall         time.Duration // time without progress while output waits for the peer's window
	GoawayDelay   time.Duration // from the first GOAWAY, which allows new streams, to the final one
	EndDelay      time.Duration // the end of a response is withheld at most during a drain
	Priority      time.Duration // after which a stream gets an equal share, also of HTTP/3: backends end a response that hardly moves
	PingAfter     time.Duration // silence of a backend until it gets a PING, and the time for its response
}

var DefaultTimeoutsH2 = TimeoutsH2{
	Idle:          5 * time.Minute,
	Check:         5 * time.Second,
	LingerSilence: 250 * time.Millisecond,
	Stall:         30 * time.Second,
	GoawayDelay:   time.Second,
	EndDelay:      time.Second,
	Priority:      20 * time.Second,
	PingAfter:     10 * time.Second,
}

// WriteAheadH2 is the number of bytes in the transport's buffer at which flush stops writing.
const WriteAheadH2 = 64 << 10

// WriteH2 is conn.Write for a connection on tr. A large piece passes to tr at once, so that it is copied once and needs one
// system call. The caller flushes conn as after Write.
func (t *Thread) WriteH2(tr loop.Transport, conn *h2.Conn, s *h2.Stream, p []byte, end bool) {
	if len(p) < 2*LargeRead || len(p) > loop.MaxIO || tr.Blocked() || tr.Buffered() >= WriteAheadH2 {
		conn.Write(s, p, end)
		return
	}
	out := conn.AppendWrite(t.Loop.Buffer(conn.AppendSize(len(p))), s, p, end)
	tr.WriteMutable(out)
	t.Loop.Recycle(out)
}
