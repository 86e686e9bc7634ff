package loop

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// stackInterval is the minimum time between two stack traces, because taking one stops all goroutines. The loops
	// still count every slow turn.
	stackInterval = time.Minute
	maxStack      = 4 << 10 // logged bytes of a stack trace
)

// alarm is a timer of the kernel that a loop keeps postponing. It expires, and wakes the watchdog, only if no turn has
// begun for between one and two times slowTurn. A Go timer would wake a thread at each of its former expiry times.
type alarm struct {
	file       *os.File // the watchdog reads the expiries
	fd         int
	postponeAt time.Duration // 0 while the alarm is stopped
}

func (a *alarm) open() (err error) {
	a.fd, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create timerfd: %w", err)
	}
	a.file = os.NewFile(uintptr(a.fd), "alarm")
	return nil
}

func (a *alarm) close() { a.file.Close() }

// postpone is called when a turn begins. It makes at most one system call per slowTurn.
func (a *alarm) postpone(now time.Duration) {
	if now >= a.postponeAt {
		a.postponeAt = now + slowTurn
		a.set(2 * slowTurn)
	}
}

func (a *alarm) stop() {
	a.postponeAt = 0
	a.set(0)
}

// set makes the alarm expire after d, or never if d is 0. With a valid descriptor, the call cannot fail.
func (a *alarm) set(d time.Duration) {
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}
	_, _, _ = syscall.RawSyscall6(unix.SYS_TIMERFD_SETTIME, uintptr(a.fd), 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
}

// watchdog logs the stacks of event loops that are blocked.
type watchdog struct {
	log *slog.Logger

	mu         sync.Mutex // guards the fields below
	lastReport time.Time
	suppressed int    // blocked turns since lastReport that were not logged
	dump       []byte // buffer for the stacks of all goroutines
}

// RunWatchdog watches the event loops until all of them are closed.
func RunWatchdog(loops []*Loop, log *slog.Logger) {
	w := &watchdog{log: log}
	var all sync.WaitGroup
	for thread, l := range loops {
		all.Go(func() { w.watch(thread, l) })
	}
	all.Wait()
}

func (w *watchdog) watch(thread int, l *Loop) {
	for expiries := make([]byte, 8); ; {
		if _, err := l.alarm.file.Read(expiries); err != nil {
			return
		}
		if turn := l.Turns(); l.isInTurn(turn) && l.Clock()-time.Duration(l.lastTurn.Load()) >= slowTurn {
			w.report(thread, l, turn)
		}
	}
}

// isInTurn reports whether the loop is still working on the turn with this number. Any thread may call it.
func (l *Loop) isInTurn(turn uint64) bool { return !l.waiting.Load() && l.Turns() == turn }

// report logs the stack of a blocked loop, at most once in stackInterval.
func (w *watchdog) report(thread int, l *Loop, turn uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.lastReport) < stackInterval || !w.log.Enabled(context.Background(), slog.LevelWarn) {
		w.suppressed++
		return
	}
	stack := w.stack(l.Goroutine())
	if !l.isInTurn(turn) {
		stack = "the loop continued before its stack was read"
	}
	w.log.Warn("an event loop is blocked", "thread", thread,
		"for_at_least", slowTurn, "not_logged_before", w.suppressed, "stack", stack)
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
