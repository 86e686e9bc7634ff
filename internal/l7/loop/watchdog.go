package loop

import (
	"bytes"
	"context"
	"log/slog"
	"runtime"
	"strconv"
	"time"
)

const (
	// busyInterval is the time between checks while a loop works. If two checks find a loop in the same iteration, it
	// has delayed all its connections for at least this long.
	busyInterval = 10 * time.Millisecond
	// idleInterval is the time between checks while all loops sleep. If they stay idle, the Pacer waits even longer.
	idleInterval = 100 * time.Millisecond
	// stackInterval is the minimum time between two stack traces, because taking one stops all goroutines. The loops
	// still count every slow iteration.
	stackInterval = time.Minute
	maxStack      = 4 << 10 // logged bytes of a stack trace
)

// watchdog detects event loops that are blocked, and logs their stack.
type watchdog struct {
	loops        []*Loop
	log          *slog.Logger
	lastProgress []progress // at the last check, by thread
	reported     []progress // last blocked iteration that was reported, by thread
	lastReport   time.Time
	suppressed   int    // blocked iterations since lastReport that were not logged
	dump         []byte // buffer for the stacks of all goroutines
}

// RunWatchdog checks the event loops until ctx ends.
func RunWatchdog(ctx context.Context, loops []*Loop, log *slog.Logger) {
	w := newWatchdog(loops, log)
	for pause, next, inTurn := NewPacer(loops), busyInterval, false; pause.Wait(ctx, next, inTurn); {
		var worked bool
		next = idleInterval
		worked, inTurn = w.check()
		if worked {
			next = busyInterval
		}
	}
}

func newWatchdog(loops []*Loop, log *slog.Logger) *watchdog {
	return &watchdog{loops: loops, log: log, lastProgress: make([]progress, len(loops)), reported: make([]progress, len(loops))}
}

// check reports blocked loops. It returns whether any loop has worked since the last check, and whether any is working
// now.
func (w *watchdog) check() (worked, inTurn bool) {
	for i, l := range w.loops {
		progress, busy := l.progress()
		if busy && progress == w.lastProgress[i] && progress != w.reported[i] {
			w.reported[i] = progress
			w.report(i, progress)
		}
		worked, inTurn = worked || busy || progress != w.lastProgress[i], inTurn || busy
		w.lastProgress[i] = progress
	}
	return worked, inTurn
}

// report logs the stack of a blocked loop, at most once in stackInterval.
func (w *watchdog) report(thread int, progress progress) {
	l := w.loops[thread]
	if time.Since(w.lastReport) < stackInterval || !w.log.Enabled(context.Background(), slog.LevelWarn) {
		w.suppressed++
		return
	}
	stack := w.stack(l.Goroutine())
	if now, _ := l.progress(); now != progress {
		stack = "the loop continued before its stack was read"
	}
	w.log.Warn("an event loop is blocked", "thread", thread,
		"for_at_least", busyInterval, "not_logged_before", w.suppressed, "stack", stack)
	w.lastReport, w.suppressed = time.Now(), 0
}

// stack returns the stack trace of a goroutine.
func (w *watchdog) stack(goroutine int64) string {
	if w.dump == nil {
		w.dump = make([]byte, 1<<20)
	}
	all := w.dump[:runtime.Stack(w.dump, true)]
	header := []byte("goroutine " + strconv.FormatInt(goroutine, 10) + " ")
	for block := range bytes.SplitSeq(all, []byte("\n\n")) {
		if bytes.HasPrefix(block, header) {
			return string(block[:min(len(block), maxStack)])
		}
	}
	return "the stack is not among the first MiB of stacks"
}
