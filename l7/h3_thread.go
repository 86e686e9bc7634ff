package l7

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/h2"
	"github.com/cirque-lb/lb/l7/h3"
	"github.com/cirque-lb/lb/l7/share"
)

// threadH3 is the state of a thread for HTTP/3.
type threadH3 struct {
	timeouts  timeoutsH3
	listeners map[int]*listenerH3 // by file descriptor
	keys      idKeys
	signing   *share.Gate // for the signatures of handshakes
	encoder   *h3.Encoder
	decoder   *h3.Decoder
	limits    h1.Limits     // of decoder
	open      atomic.Int64  // connections
	lost      atomic.Uint64 // packets to clients
}

func newThreadH3() threadH3 {
	return threadH3{timeouts: defaultTimeoutsH3, listeners: map[int]*listenerH3{}, signing: share.NewGate(1, math.MaxInt), encoder: h3.NewEncoder()}
}

// headDecoder returns the decoder with the current limits.
func (t *serverThread) headDecoder() *h3.Decoder {
	limits := &t.engine.view.Load().limits
	if t.h3.decoder == nil || limits.Head != t.h3.limits.Head || limits.Fields != t.h3.limits.Fields {
		t.h3.limits = *limits
		t.h3.decoder = h3.NewDecoder(h2.Config{HeaderList: uint32(limits.Head), Fields: limits.Fields, Connect: true})
	}
	return t.h3.decoder
}

// timeoutsH3 are the time-outs of HTTP/3 connections. Tests use others.
type timeoutsH3 struct {
	idle        time.Duration // connection without packets
	unused      time.Duration // connection without requests, which its client keeps alive
	check       time.Duration // interval of the checks of a connection
	stall       time.Duration // time in which a client has to read some of the output that waits for it
	lateEnd     time.Duration // from the head of a GET to the end of its stream
	goawayDelay time.Duration // from the first GOAWAY, which allows new requests, to the final one
	leave       time.Duration // from the last output to the end of a connection that drains
	flush       time.Duration // for that output, from the end of the last stream
}

var defaultTimeoutsH3 = timeoutsH3{
	idle:        time.Minute,
	unused:      defaultTimeoutsH2.idle,
	check:       5 * time.Second,
	stall:       30 * time.Second,
	lateEnd:     200 * time.Millisecond,
	goawayDelay: time.Second,
	leave:       5 * time.Second,
	flush:       time.Minute,
}
