package balance

import (
	"sync/atomic"
	"time"
)

const (
	// giveBackStep is how much of its normal share a suspended backend gets back for each client that times out. So ten
	// timeouts give it the whole share.
	giveBackStep = 0.1
	// While the backends have no queue, the share gradually moves to the other backends again. The time to move the
	// whole share is the overload threshold multiplied by fadeThresholds, up to maxFade. For example, with a threshold
	// of 350 ms, it takes 21 s.
	fadeThresholds = 60
	maxFade        = 5 * time.Minute
	// If the other backends cope with a suspended backend's requests for 15 s, they have proved that they have enough
	// capacity. The proof is valid for 2 minutes. Timeouts in that time must have another cause, such as a stalled
	// database, so they give nothing back.
	roomProvenAfter = 15 * time.Second
	roomProvenFor   = 2 * time.Minute
)

// giveBack is the part of their normal share that suspended backends keep after an overload has ended.
//
// Normally it is zero. But in a nearly full pool, moving a backend's whole share at once builds a queue faster than the
// monitor can notice it, and clients time out. After such timeouts, the monitor moves the share gradually, so that the
// next queue grows slowly.
type giveBack struct {
	share        float64       // from 0 to 1
	published    atomic.Uint32 // share * 65536, for readers that do not hold the monitor's lock
	updatedAt    time.Duration
	sparingSince time.Duration // when the other backends began to take all requests of the suspended ones
	hasRoomUntil time.Duration // see roomProvenAfter
}

// includes reports whether the request with this random number belongs to the share.
func (g *giveBack) includes(random uint64) bool { return uint32(uint16(random)) < g.published.Load() }

func (g *giveBack) set(share float64) {
	share = min(max(share, 0), 1)
	if share != g.share {
		g.share = share
		g.published.Store(uint32(share * (1 << 16)))
	}
}

// addTimeout counts a client that gave up in a queue which the monitor may have caused.
func (g *giveBack) addTimeout(now time.Duration) {
	if now >= g.hasRoomUntil {
		g.set(g.share + giveBackStep)
	}
}

// advance accounts for the time since its last call. The share shrinks unless the backends have a queue.
func (g *giveBack) advance(now, threshold time.Duration, hasQueue, isSparing bool) {
	if !isSparing || g.share > 0 {
		g.sparingSince = now
	} else if now-g.sparingSince > roomProvenAfter {
		g.hasRoomUntil = now + roomProvenFor
	}
	if !hasQueue && now > g.updatedAt {
		g.set(g.share - float64(now-g.updatedAt)/float64(min(fadeThresholds*threshold, maxFade)))
	}
	g.updatedAt = now
}
