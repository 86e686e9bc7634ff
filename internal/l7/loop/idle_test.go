package loop

import (
	"context"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

func awaitIdle(t *testing.T, l *Loop) {
	t.Helper()
	runOn(t, l, func() { l.lastEvent -= idleAfter })
	if !poll.Until(time.Minute, time.Millisecond, l.idle.Load) {
		t.Fatal("the loop does not become idle")
	}
}

type closer chan struct{}

func (c closer) Expired(*Timer) { close(c) }

func TestIdleLoopsRunTimersAndEvents(t *testing.T) {
	l, expired := startLoop(t), make(closer)
	w := NewPacer([]*Loop{l})
	runOn(t, l, func() { l.Set(new(Timer), 4*Tick, expired) })
	awaitIdle(t, l)
	select {
	case <-expired:
	case <-time.After(time.Minute):
		t.Fatal("the timer does not expire")
	}
	runOn(t, l, func() {
		if l.idle.Load() || len(w.woken) != 1 {
			t.Error("an event ends neither the idle state nor the wait of a pacer")
		}
	})
	awaitIdle(t, l) // for the end of Run
}

func TestPacersOfIdleLoopsIgnoreTheirInterval(t *testing.T) {
	l := startLoop(t)
	awaitIdle(t, l)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if !NewPacer([]*Loop{l}).Wait(ctx, time.Hour, false) {
		t.Error("the pacer waited for its interval instead of idlePause")
	}
}
