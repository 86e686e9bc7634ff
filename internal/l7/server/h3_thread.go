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

// threadH3 holds a thread's HTTP/3 state.
type threadH3 struct {
	Timeouts  TimeoutsH3
	Listeners map[int]*listenerH3 // keyed by file descriptor
	keys      idKeys
	Signing   *fairshare.Gate   // limits how many handshakes compute a signature at once
	remote    fairshare.Counter // counts the handshakes that wait for a remote key
	encoder   *h3.Encoder
	decoder   *h3.Decoder
	limits    h1.Limits     // the limits with which decoder was built
	open      atomic.Int64  // number of open connections
	lost      atomic.Uint64 // number of packets to clients that were lost
}

func newThreadH3() threadH3 {
	return threadH3{
		Timeouts: defaultTimeoutsH3, Listeners: map[int]*listenerH3{}, Signing: fairshare.NewGate(1, math.MaxInt), encoder: h3.NewEncoder(),
	}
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

// TimeoutsH3 holds the timeouts for HTTP/3 connections. Only tests change the defaults.
type TimeoutsH3 struct {
	// idle is how long a connection may go without packets.
	idle time.Duration
	// Unused is how long a connection may go without requests, even if packets keep arriving.
	Unused time.Duration
	// Check is the interval between checks on a connection.
	Check time.Duration
	// LateEnd is how long to hold back a request without a Content-Length, to see whether a body follows its head.
	LateEnd time.Duration
	// GoawayDelay is the time between the first GOAWAY, which still allows new requests, and the final one.
	GoawayDelay time.Duration
	// Leave is how long a draining connection stays open after its last output. See also maxClientWaitH3.
	Leave time.Duration
	// flush is the longest that a draining connection may keep sending after its last stream has ended.
	flush time.Duration
}

var defaultTimeoutsH3 = TimeoutsH3{
	idle:        time.Minute,
	Unused:      engine.DefaultTimeoutsH2.Idle,
	Check:       5 * time.Second,
	LateEnd:     200 * time.Millisecond,
	GoawayDelay: time.Second,
	Leave:       5 * time.Second,
	flush:       time.Minute,
}
