package loop

import (
	"context"
	"log/slog"
	"strings"
	"testing"
)

func TestTheStackOfABlockedLoopIsLoggedOnceAMinute(t *testing.T) {
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- l.Run(ctx) }()
	defer func() { stop(); <-ended }()

	var log strings.Builder
	w := newWatchdog([]*Loop{l}, slog.New(slog.NewTextHandler(&log, nil)))
	wantStacksAfterBlocking := func(want int) {
		t.Helper()
		blocked, release := make(chan bool), make(chan bool)
		l.Post(func() { blockLoop(blocked, release) })
		<-blocked
		w.check()
		w.check()
		close(release)
		if got := strings.Count(log.String(), "loop.blockLoop"); got != want {
			t.Errorf("the log has %d stacks, want %d:\n%s", got, want, &log)
		}
	}
	wantStacksAfterBlocking(1)
	wantStacksAfterBlocking(1)
	w.lastReport = w.lastReport.Add(-stackInterval)
	wantStacksAfterBlocking(2)
}

func blockLoop(blocked, release chan bool) {
	close(blocked)
	<-release
}
