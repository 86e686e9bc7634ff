package loop

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// newTestLoop returns a loop whose time only advanceTo changes.
func newTestLoop() *Loop {
	l := &Loop{}
	l.wheel.init()
	return l
}

type recordingTimer struct {
	timer     Timer
	expiredAt []time.Duration
	l         *Loop
}

func (a *recordingTimer) Expired(*Timer) { a.expiredAt = append(a.expiredAt, a.l.now) }

func (l *Loop) advanceTo(now time.Duration) {
	for l.now < now {
		l.now += min(Tick, now-l.now)
		l.wheel.advance(l.now)
	}
}

func TestTimersExpireOnceAndNotEarly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newTestLoop()
		l.advanceTo(rapid.Custom(func(t *rapid.T) time.Duration {
			return time.Duration(rapid.Int64Range(0, int64(40*time.Second)).Draw(t, "start"))
		}).Draw(t, "now"))
		alarms := make([]*recordingTimer, rapid.IntRange(1, 20).Draw(t, "alarms"))
		due := make([]time.Duration, len(alarms))
		set := func(i int) {
			d := time.Duration(rapid.Int64Range(0, int64(60*time.Second)).Draw(t, "after"))
			l.Set(&alarms[i].timer, d, alarms[i])
			due[i] = l.now + d
		}
		for i := range alarms {
			alarms[i] = &recordingTimer{l: l}
			set(i)
		}
		for range rapid.IntRange(0, 5).Draw(t, "changes") {
			l.advanceTo(l.now + time.Duration(rapid.Int64Range(0, int64(time.Second)).Draw(t, "pass")))
			i := rapid.IntRange(0, len(alarms)-1).Draw(t, "which")
			if len(alarms[i].expiredAt) > 0 {
				continue
			}
			switch rapid.IntRange(0, 3).Draw(t, "how") {
			case 0:
				l.Stop(&alarms[i].timer)
				due[i] = -1
			case 1:
				l.Disarm(&alarms[i].timer)
				due[i] = -1
			default:
				set(i)
			}
		}
		l.advanceTo(l.now + 2*time.Minute)
		for i, a := range alarms {
			switch {
			case due[i] < 0 && len(a.expiredAt) > 0:
				t.Fatalf("a stopped timer rang at %v", a.expiredAt)
			case due[i] < 0:
			case len(a.expiredAt) != 1 || a.expiredAt[0] < due[i] || a.expiredAt[0] > due[i]+2*Tick:
				t.Fatalf("due at %v, rang at %v", due[i], a.expiredAt)
			}
		}
		if next := l.wheel.next(l.now); next != maxSleep {
			t.Fatalf("an empty wheel wants to be looked at in %v", next)
		}
	})
}

func TestSleepsEndWhenATimerExpires(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newTestLoop()
		l.advanceTo(time.Duration(rapid.Int64Range(0, int64(40*time.Second)).Draw(t, "now")))
		after := time.Duration(rapid.Int64Range(0, int64(16*time.Second)).Draw(t, "after"))
		a := &recordingTimer{l: l}
		l.Set(&a.timer, after, a)
		if got := l.wheel.next(l.now); got > after+Tick || got < after-Tick {
			t.Fatalf("due in %v, sleeps %v", after, got)
		}
	})
}

func TestLongSleepsLoseNoTimers(t *testing.T) {
	l := newTestLoop()
	var alarms []*recordingTimer
	for i := range 200 {
		a := &recordingTimer{l: l}
		alarms = append(alarms, a)
		l.Set(&a.timer, time.Duration(i)*250*time.Millisecond, a)
	}
	l.now = time.Hour
	l.wheel.advance(l.now)
	if i := slices.IndexFunc(alarms, func(a *recordingTimer) bool { return len(a.expiredAt) != 1 }); i >= 0 {
		t.Errorf("timer %d rang %d times", i, len(alarms[i].expiredAt))
	}
}

func TestDisarmedTimersStayInTheirSlot(t *testing.T) {
	l := newTestLoop()
	a := &recordingTimer{l: l}
	l.Set(&a.timer, time.Second, a)
	l.Disarm(&a.timer)
	if a.timer.Armed() {
		t.Error("a resting timer is armed")
	}
	l.Set(&a.timer, 2*time.Second, a) // the loop checks it after one second
	l.advanceTo(1900 * time.Millisecond)
	if len(a.expiredAt) != 0 {
		t.Errorf("set to two seconds it rang at %v", a.expiredAt)
	}
	l.Disarm(&a.timer)
	l.Set(&a.timer, 10*time.Millisecond, a) // before the next check
	l.advanceTo(3 * time.Second)
	if len(a.expiredAt) != 1 || a.expiredAt[0] > 1950*time.Millisecond {
		t.Errorf("set to 1.91 s it rang at %v", a.expiredAt)
	}
}

func BenchmarkTimerSetAndDisarm(b *testing.B) {
	l := newTestLoop()
	a := &recordingTimer{l: l}
	for b.Loop() {
		l.now++
		l.Set(&a.timer, time.Minute, a)
		l.Disarm(&a.timer)
	}
}

// resetter sets its timer again whenever it expires.
type resetter struct {
	timer Timer
	l     *Loop
	n     int
}

func (r *resetter) Expired(t *Timer) { r.n++; r.l.Set(t, 0, r) }

func TestTimersMaySetThemselves(t *testing.T) {
	l := newTestLoop()
	r := &resetter{l: l}
	l.Set(&r.timer, 0, r)
	l.advanceTo(time.Second)
	if r.n < 50 || r.n > 65 {
		t.Errorf("rang %d times in %d ticks", r.n, time.Second/Tick)
	}
}

func BenchmarkTimerSetLater(b *testing.B) {
	l := newTestLoop()
	a := &recordingTimer{l: l}
	for b.Loop() {
		l.now++
		l.Set(&a.timer, time.Minute, a)
	}
}

func BenchmarkTimerSetAndStop(b *testing.B) {
	l := newTestLoop()
	a := &recordingTimer{l: l}
	for b.Loop() {
		l.Set(&a.timer, time.Minute, a)
		l.Stop(&a.timer)
	}
}
