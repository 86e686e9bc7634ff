package proxy

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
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

func blockLoop(until func() bool) {
	for deadline := time.Now().Add(patience); !until() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
}

func TestTheStackOfABlockedLoopIsLogged(t *testing.T) {
	t.Parallel()
	useRealClock(t, "it waits for timers")
	// The watchdog logs one stack per minute. On a busy machine, the loop can be late before the test blocks it. The
	// log then has that stack instead, and the test needs a new proxy.
	var log *lines
	for range 10 {
		log = new(lines)
		l := startLab(t, labOptions{log: slog.New(slog.NewTextHandler(log, nil))}, pool("127.0.0.1:9"))
		logged := func() bool { return strings.Contains(log.String(), "is blocked") }
		runOnLoop(l, func() { blockLoop(logged) })
		if !logged() {
			break
		}
		if !strings.Contains(log.String(), "blockLoop") {
			continue
		}
		l.await(func() bool { return l.proxy.server.Threads[0].Loop.SlowTurns() > 0 })
		runOnLoop(l, func() { time.Sleep(300 * time.Millisecond) }) // blocked again
		if n := strings.Count(log.String(), "is blocked"); n != 1 {
			t.Errorf("logged %d times within a minute, want once\n%s", n, log)
		}
		return
	}
	t.Fatalf("the log has no stack of the blocked loop:\n%s", log)
}
