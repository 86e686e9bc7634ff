package loop

import (
	"testing"
	"time"
)

// The ticks of a slot have 32 bits, which wrap around after 795 days.
func TestATimerOfADayExpiresOnTime(t *testing.T) {
	const day = 24 * time.Hour
	for _, start := range []time.Duration{0, Tick<<32 - day/2, Tick<<32 - day + time.Second} {
		l := newTestLoop()
		l.now = start
		l.wheel.advance(start)
		a := &recordingTimer{l: l}
		l.Set(&a.timer, 2*day, a)
		for l.now < start+2*day && a.expiredAt == nil {
			if l.now < start+day { // as each part of a long response does
				l.Set(&a.timer, start+day-l.now, a)
			}
			l.now += max(l.wheel.next(l.now), Tick)
			l.wheel.advance(l.now)
		}
		if len(a.expiredAt) != 1 || a.expiredAt[0] < start+day || a.expiredAt[0] > start+day+2*Tick {
			t.Errorf("due at %v, expired at %v", start+day, a.expiredAt)
		}
	}
}
