package supervisor

import (
	"math/bits"
	"slices"
	"time"
)

// These constants detect a worker that gets too little CPU time. Such a worker delays all its clients, but is never
// reported as stuck, because it still answers pings.
const (
	lateAfter = 100 * time.Millisecond
	// A worker starts to count as lagging when lagBegins of its last 16 pings were late. The worker stops counting as
	// lagging when at most lagEnds of the 16 pings were late.
	lagBegins, lagEnds = 10, 4
)

// lag records which of a worker's recent pings were late.
type lag struct {
	late      uint16 // a bit for each ping
	isLagging bool
}

// add records a ping, and reports whether isLagging has changed. A ping is late if any event loop is behind, or if the
// reply was slow. A slow reply shows that the whole process is being delayed. loopAges is in ms.
func (l *lag) add(took time.Duration, loopAges []int64) (changed bool) {
	l.late <<= 1
	if took > lateAfter || len(loopAges) > 0 && slices.Max(loopAges) > lateAfter.Milliseconds() {
		l.late |= 1
	}
	was, count := l.isLagging, bits.OnesCount16(l.late)
	l.isLagging = count >= lagBegins || was && count > lagEnds
	return l.isLagging != was
}

func (sv *Supervisor) noteLag(w *worker, took time.Duration, loopAges []int64) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	changed := w.lag.add(took, loopAges)
	if changed {
		wake(sv.changed)
	}
}
