package proxy

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// lines is a log that a test can read while it is written.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestABlockedLoopIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	log := new(lines)
	l := startLab(t, labOptions{log: slog.New(slog.NewTextHandler(log, nil))}, pool("127.0.0.1:9"))
	logged := func() bool { return strings.Contains(log.String(), "is blocked") }
	runOnLoop(l, func() {
		l.clock.passed.Add(int64(time.Second))
		poll.Until(patience, time.Millisecond, logged)
	})
	if !logged() {
		t.Errorf("the log does not report the blocked loop:\n%s", log)
	}
	l.await(func() bool { return l.proxy.server.Threads[0].Loop.SlowTurns() > 0 })
}
