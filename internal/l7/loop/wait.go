package loop

import (
	"fmt"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A loop waits for events in two ways. For a while after each event it polls: it blocks in epoll without informing the
// Go scheduler, and so keeps its processor (P). No other thread takes part in that. If no event comes, it sleeps, which
// frees the processor. A sleep is costly, because the runtime's monitor thread then wakes up 60 times.
const (
	// longPoll is how long a loop with its own processor polls. The runtime preempts it every 20 ms meanwhile, so longer
	// polls would cost a quiet site more than the sleeps that they save.
	longPoll = 4 * Tick
	// shortPoll is how long any other loop polls, while goroutines may be waiting for its processor.
	shortPoll = time.Millisecond
)

// Processors returns the GOMAXPROCS for a process whose loops keep their processors. Beside one for each loop, it has
// enough for other goroutines to use all the loops' CPUs, and two more. So a new goroutine need not wait for a processor
// while handshakes, handlers or the garbage collector keep those CPUs busy; the kernel shares the CPU time.
func Processors(loops int) int { return 2*loops + 2 }

// KeepProcessor lets the loop keep its processor between events, so that at an ordinary load it wakes no other thread.
// Call it before Run, and only if GOMAXPROCS is at least Processors. Otherwise goroutines would wait for up to 20 ms.
func (l *Loop) KeepProcessor() { l.pollFor = longPoll }

// wait waits for events or the next timer, and returns the number of events. It may return early.
func (l *Loop) wait() (n int, err error) {
	if l.unfinished() {
		return l.poll(0)
	}
	now := l.Clock()
	l.countSlowTurn(now)
	timeout := min(l.wheel.next(now), maxSleep)
	if len(l.queuedDials) > 0 { // dials are waiting for kernel memory, so check again soon
		timeout, l.pollLeft = shortPoll, max(l.pollLeft, shortPoll)
	}
	l.waited = true
	l.lastTurn.Store(int64(now + timeout))
	l.waiting.Store(true)
	if l.pollLeft > 0 {
		timeout = min(timeout, l.pollLeft, Tick)
		l.pollLeft -= timeout
		n, err = l.poll(timeout)
	} else {
		l.noteQuiet(now)
		l.alarm.stop()
		l.sleeper.sleep(timeout)
		n, err = l.poll(0)
	}
	l.waiting.Store(false)
	return n, err
}

// unfinished reports whether the last turn left work to do.
func (l *Loop) unfinished() bool {
	return l.last != nil || len(l.deferred) > 0 || len(l.dirty) > 0 || len(l.priorityDials) > 0 ||
		len(l.queuedDials) > 0 && l.memoryPressure.level() == pressureNone
}

// poll blocks without informing the Go scheduler, and returns the number of events. It does not delay a stop-the-world
// pause, because the runtime's signal interrupts it.
func (l *Loop) poll(timeout time.Duration) (int, error) {
	ms := (timeout + time.Millisecond - 1) / time.Millisecond
	n, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(l.epoll),
		uintptr(unsafe.Pointer(&l.events[0])), uintptr(len(l.events)), uintptr(ms), 0, 0)
	switch errno {
	case 0:
		return int(n), nil
	case unix.EINTR:
		return 0, nil
	}
	return 0, fmt.Errorf("wait for events: %w", errno)
}

// sleeper blocks a loop's goroutine until its epoll instance has events. A helper goroutine makes the blocking system
// call, which lasts until the next event. So the timers of an idle loop cause no further such calls.
//
// Go's own poller cannot replace the helper. While the thread that ran that poller is busy, no other takes its place,
// and a second loop would see its events over 10 ms late.
type sleeper struct {
	helper    func()
	isWaiting bool          // the helper has been started, and its result not yet received
	readable  chan struct{} // the helper's result
	timer     *time.Timer
}

func (s *sleeper) init(epoll int) {
	s.readable = make(chan struct{}, 1)
	request := []unix.PollFd{{Fd: int32(epoll), Events: unix.POLLIN}}
	s.helper = func() {
		for {
			if _, err := unix.Poll(request, -1); err != unix.EINTR { // the loop's own call reports any other error
				s.readable <- struct{}{}
				return
			}
		}
	}
}

// sleep returns when there may be events, or after timeout.
func (s *sleeper) sleep(timeout time.Duration) {
	if !s.isWaiting {
		s.isWaiting = true
		go s.helper()
	}
	if s.timer == nil {
		s.timer = time.NewTimer(timeout)
	}
	s.timer.Reset(timeout)
	select {
	case <-s.readable:
		s.isWaiting = false
		s.timer.Stop()
	case <-s.timer.C:
	}
}

// stop ends the helper. causeEvent must make the epoll instance readable.
func (s *sleeper) stop(causeEvent func()) {
	if s.isWaiting {
		causeEvent()
		<-s.readable
		s.isWaiting = false
	}
}
