package engine

import (
	"sync/atomic"
	"time"
)

// HeadLimit learns the weight (httpmsg.HeadWeight) of the heaviest request head that a backend accepts
// without closing its HTTP/2 connection. All threads may use it.
type HeadLimit struct {
	longest atomic.Int64 // a negative value is a negated loop time: until then, accepted heads are not recorded
}

// MinSharedHead is the weight up to which heads always share connections.
const MinSharedHead = 4 << 10

// soloPeriod is how long heavier heads get connections of their own after a backend has
// closed a connection.
const soloPeriod = time.Minute

// MaxShared returns the weight of the heaviest head that may share a connection.
func (l *HeadLimit) MaxShared() int { return max(MinSharedHead, int(l.longest.Load())) }

// Accepted records that the backend has responded to a head.
func (l *HeadLimit) Accepted(weight int, now time.Duration) {
	if longest := l.longest.Load(); int64(weight) > longest && -longest <= int64(now) {
		l.longest.Store(int64(weight))
	}
}

// Suspect records a head that may have made the backend close a connection.
func (l *HeadLimit) Suspect(weight int, now time.Duration) {
	if weight > MinSharedHead {
		l.longest.Store(-int64(now + soloPeriod))
	}
}
