package server

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/h3"
)

// threadH3 is the state of a thread for HTTP/3.
type threadH3 struct {
	Timeouts  TimeoutsH3
	Listeners map[int]*listenerH3 // by file descriptor
	keys      idKeys
	Signing   *fairshare.Gate // for the signatures of handshakes
	encoder   *h3.Encoder
	decoder   *h3.Decoder
	limits    h1.Limits     // of decoder
	open      atomic.Int64  // connections
	lost      atomic.Uint64 // packets to clients
}

func newThreadH3() threadH3 {
	return threadH3{Timeouts: defaultTimeoutsH3, Listeners: map[int]*listenerH3{}, Signing: fairshare.NewGate(1, math.MaxInt), encoder: h3.NewEncoder()}
}

// headDecoder returns the decoder with the current limits.
func (t *Thread) headDecoder() *h3.Decoder {
	limits := &t.Engine.View.Load().Limits
	if t.H3.decoder == nil || limits.Head != t.H3.limits.Head || limits.Fields != t.H3.limits.Fields {
		t.H3.limits = *limits
		t.H3.decoder = h3.NewDecoder(h2.Config{HeaderList: uint32(limits.Head), Fields: limits.Fields, Connect: true})
	}
	return t.H3.decoder
}

// TimeoutsH3 are the timeouts of HTTP/3 connections. Tests use others.
type TimeoutsH3 struct {
	idle        time.Duration // connection without packets
	Unused      time.Duration // connection without requests, which its client keeps alive
	Check       time.Duration // interval of the checks of a connection
	Stall       time.Duration // time in which a client has to read some of the output that waits for it
	LateEnd     time.Duration // from the head of a request without a length to its body or its end
	GoawayDelay time.Duration // from the first GOAWAY, which allows new requests, to the final one
	Leave       time.Duration // from the last output to the end of a connection that drains
	flush       time.Duration // for that output, from the end of the last stream
}

var defaultTimeoutsH3 = TimeoutsH3{
	idle:        time.Minute,
	Unused:      engine.DefaultTimeoutsH2.Idle,
	Check:       5 * time.Second,
	Stall:       30 * time.Second,
	LateEnd:     200 * time.Millisecond,
	GoawayDelay: time.Second,
	Leave:       5 * time.Second,
	flush:       time.Minute,
}
