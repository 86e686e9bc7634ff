package tlsconn

import (
	"fmt"
	"iter"
	"runtime/debug"
)

// coroutine runs one handshake after another, and so keeps its grown stack and its buffer.
type coroutine struct {
	call   func()
	output []byte // empty; lent to the Wire

	resume func() (struct{}, bool)
	yield  func(struct{}) bool
	stop   func()
}

// maxSpare bounds the idle coroutines of a loop.
const maxSpare = 64

// takeCoroutine returns a coroutine that runs call when it is resumed.
func (s *Scheduler) takeCoroutine(call func()) *coroutine {
	if last := len(s.spare) - 1; last >= 0 {
		c := s.spare[last]
		s.spare[last], s.spare = nil, s.spare[:last]
		c.call = call
		return c
	}
	c := &coroutine{call: call}
	c.resume, c.stop = iter.Pull(c.run)
	return c
}

// recycle takes back a coroutine whose call has returned.
func (s *Scheduler) recycle(c *coroutine) {
	if len(s.spare) == maxSpare {
		c.stop()
		return
	}
	s.spare = append(s.spare, c)
}

func (c *coroutine) run(yield func(struct{}) bool) {
	defer func() {
		if v := recover(); v != nil { // iter.Pull repeats a panic in its caller, and the crash report would lack this stack
			panic(fmt.Sprintf("%v\n\n%s", v, debug.Stack()))
		}
	}()
	c.yield = yield
	for more := true; more; more = yield(struct{}{}) {
		c.call()
		c.call = nil
	}
}

// growStack gives the coroutine the 16 KiB of stack that a handshake needs, in one step and with few frames to move.
// The argument and the result only keep the compiler from removing the array.
//
//go:noinline
func growStack(i int) byte {
	var frame [9 << 10]byte
	return frame[i]
}
