package loop

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// newSteppedLoop returns a loop whose turns the test calls itself, and whose time passes only in advance.
func newSteppedLoop(t *testing.T) (l *Loop, advance func(time.Duration)) {
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	var passed atomic.Int64
	start := time.Now()
	l.UseClock(func() time.Time { return start.Add(time.Duration(passed.Load())) })
	l.goroutine.Store(goroutine())
	return l, func(d time.Duration) { passed.Add(int64(d)) }
}

// runTurn runs one turn that has an event, and calls f in it.
func runTurn(t *testing.T, l *Loop, f func()) {
	t.Helper()
	for isDone := false; !isDone; {
		l.Post(func() {
			if !isDone {
				isDone = true
				f()
			}
		})
		if err := l.turn(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestTheStackOfABlockedLoopIsLoggedOnceAMinute(t *testing.T) {
	l, advance := newSteppedLoop(t)
	var log strings.Builder // guarded by w.mu
	w := &watchdog{log: slog.New(slog.NewTextHandler(&log, nil))}
	blockUntil := func(wantStacks, wantSuppressed int) {
		t.Helper()
		runTurn(t, l, func() {
			advance(slowTurn)
			ended := make(chan bool)
			l.alarm.file.SetReadDeadline(time.Time{})
			go func() { w.watch(0, l); close(ended) }() // it begins now, so that it cannot see the alarm before the clock has moved
			defer func() { l.alarm.file.SetReadDeadline(time.Now()); <-ended }()
			var stacks, suppressed int
			if !poll.Until(patience, time.Millisecond, func() bool {
				w.mu.Lock()
				defer w.mu.Unlock()
				stacks, suppressed = strings.Count(log.String(), "an event loop is blocked"), w.suppressed
				return stacks == wantStacks && suppressed == wantSuppressed
			}) {
				t.Errorf("%d stacks are logged and %d suppressed, want %d and %d", stacks, suppressed, wantStacks, wantSuppressed)
			}
		})
	}
	blockUntil(1, 0)
	if !strings.Contains(log.String(), "loop.runTurn") {
		t.Errorf("the log lacks the loop's stack:\n%s", &log)
	}
	blockUntil(1, 1)
	w.lastReport = w.lastReport.Add(-stackInterval)
	blockUntil(2, 0)
}

func TestASleepingLoopStopsItsAlarm(t *testing.T) {
	l, _ := newSteppedLoop(t)
	runTurn(t, l, func() {})
	l.pollLeft = 0
	l.Post(func() {})
	if _, err := l.wait(); err != nil {
		t.Fatal(err)
	}
	var spec unix.ItimerSpec
	if err := unix.TimerfdGettime(l.alarm.fd, &spec); err != nil || spec.Value.Nano() != 0 {
		t.Errorf("the alarm will wake the watchdog in %d ns (error %v)", spec.Value.Nano(), err)
	}
	if l.alarm.postponeAt != 0 {
		t.Error("the next turn would not start the alarm again")
	}
}
