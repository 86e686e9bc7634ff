package server

import (
	"math"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

// lingerBudget limits how long the proxy keeps reading a request after the response is complete. The proxy keeps
// reading because many clients send their whole request before they read. A close with unread bytes would send a RST,
// and the client could lose the response.
//
// Lingering ends after a silence of timeouts.linger, after a total time of limits.linger, or if the client sends more
// slowly than limits.body_rate. It ends earlier while connections or memory are short.
type lingerBudget struct {
	startedAt time.Duration // loop time
	spanStart time.Duration // start of the current measurement of the rate
	spanBytes int64         // bytes received since then
}

const (
	// shortLinger replaces limits.linger while connections or memory are short.
	shortLinger = 2 * time.Second
	// maxGoawayInput is how many bytes a client may send after the final GOAWAY.
	maxGoawayInput = 1 << 20
)

func (t *Thread) newLingerBudget() *lingerBudget {
	now := t.Loop.Now()
	return &lingerBudget{startedAt: now, spanStart: now}
}

// spend counts n more bytes and reports whether lingering has to end.
func (l *lingerBudget) spend(t *Thread, c *Client, n int) bool {
	now := t.Loop.Now()
	l.spanBytes += int64(n)
	if span := now - l.spanStart; span >= t.Server.Timeouts.Linger {
		if l.spanBytes < t.Loop.MinBytes(span) {
			return true
		}
		l.spanStart, l.spanBytes = now, 0
	}
	limit := t.Engine.View.Load().Config.Limits.Linger
	if t.shortageFor(c) != nil {
		limit = min(limit, shortLinger)
	}
	return now-l.startedAt >= limit
}

// keepLingering reports whether a silent connection stays open because its peer has not acknowledged all output yet.
// Closing a socket with unread input would discard the unacknowledged output.
func (t *Thread) keepLingering(tr loop.Transport, limits loop.WriteLimits, rounds *uint16) bool {
	*rounds++
	longest := lingerLongest
	if limits.Shortage() == nil {
		longest = max(longest, limits.WriteTimeout().After)
	}
	return tr.Unacked() > 0 && *rounds < math.MaxUint16 && time.Duration(*rounds)*t.Server.Timeouts.Linger <= longest
}
