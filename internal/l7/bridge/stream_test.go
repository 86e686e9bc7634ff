package bridge

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/l7"
)

var (
	errBroken = errors.New("broken")
	errWaits  = errors.New("the call still waits")
)

// testStream is a stream whose loop is the test.
type testStream struct {
	Stream
	t     *testing.T
	wakes int
}

func withStream(t *testing.T, test func(*testStream)) {
	synctest.Test(t, func(t *testing.T) {
		s := &testStream{t: t}
		s.Init(func() { s.wakes++ })
		defer s.Close()
		test(s)
	})
}

func (s *testStream) take(paused bool) (o Output, data string) {
	s.Take(paused, func(taken Output) { o, data = taken, string(taken.Data) })
	return o, data
}

func (s *testStream) expectOutput(paused bool, want string, end error) {
	s.t.Helper()
	if o, data := s.take(paused); data != want || !errors.Is(o.End, end) {
		s.t.Fatalf("the loop takes %d bytes and %v, want %d and %v", len(data), o.End, len(want), end)
	}
}

// call is a Read or a Write on its own goroutine.
type call struct {
	t   *testing.T
	mu  sync.Mutex
	n   int
	err error
}

func (s *testStream) start(method func([]byte) (int, error), size int) *call {
	c := &call{t: s.t, err: errWaits}
	go func() {
		n, err := method(make([]byte, size))
		c.mu.Lock()
		defer c.mu.Unlock()
		c.n, c.err = n, err
	}()
	synctest.Wait()
	return c
}

func (c *call) expect(n int, err error) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.n != n || !errors.Is(c.err, err) {
		c.t.Fatalf("got %d bytes and %v, want %d and %v", c.n, c.err, n, err)
	}
}

func TestAHandlerWaitsWhileItsClientDoesNotRead(t *testing.T) {
	withStream(t, func(s *testStream) {
		write := s.start(s.Write, window+1)
		s.expectOutput(true, "", nil)
		write.expect(0, errWaits)
		s.expectOutput(false, string(make([]byte, window)), nil)
		write.expect(window+1, nil)
		s.expectOutput(false, "\x00", nil)
		s.start(s.Write, window).expect(window, nil)
	})
}

func TestOnlyTheFirstEndOfTheOutputCountsAndItFollowsTheData(t *testing.T) {
	withStream(t, func(s *testStream) {
		s.Finish([]byte("last"), io.EOF, l7.Header{{Name: "sum", Value: "1"}})
		s.Finish([]byte("more"), errBroken, nil)
		s.expectOutput(true, "", nil)
		s.Close()
		s.Release()
		s.expectOutput(false, "last", io.EOF)
		if o, _ := s.take(false); o.Trailers.Get("sum") != "1" || !o.IsClosed || !o.IsReleased {
			t.Errorf("the loop takes %+v", o)
		}
	})
}

func TestAnEndWithoutDataReachesAPausedLoop(t *testing.T) {
	withStream(t, func(s *testStream) {
		_ = s.CloseWrite()
		s.expectOutput(true, "", io.EOF)
	})
}

func TestTheLoopIsWokenOnceForEachTake(t *testing.T) {
	withStream(t, func(s *testStream) {
		for i, event := range []func(){
			func() { s.start(s.Write, 1) }, s.Wake, s.Release,
			func() { _ = s.CloseWrite() }, func() { s.Cancel(errBroken) }, func() { s.Close() },
		} {
			event()
			event()
			if s.wakes != i+1 {
				t.Errorf("%d wake-ups for %d takes", s.wakes, i+1)
			}
			s.take(false)
		}
	})
}

func TestReadWaitsForBytesOrTheFirstEnd(t *testing.T) {
	withStream(t, func(s *testStream) {
		s.start(s.Read, 0).expect(0, nil)
		read := s.start(s.Read, 2)
		s.Deliver(nil, false)
		read.expect(0, errWaits)
		s.Deliver([]byte("abc"), true)
		read.expect(2, nil)
		s.Deliver([]byte("late"), false)
		s.DeliverEnd(errBroken, l7.Header{{Name: "late"}})
		if s.Unread() != 1 || s.BytesRead() != 2 || s.Trailers() != nil {
			t.Errorf("%d bytes are unread and %d read; trailers %v", s.Unread(), s.BytesRead(), s.Trailers())
		}
		s.start(s.Read, 9).expect(1, nil)
		s.start(s.Read, 9).expect(0, io.EOF)
	})
}

func TestTheLoopLearnsOnceThatALargeInputHasBeenRead(t *testing.T) {
	for size, isLarge := range map[int]bool{window/2 - 1: false, window / 2: true} {
		withStream(t, func(s *testStream) {
			s.Deliver(make([]byte, size), false)
			s.start(s.Read, size-1)
			s.Deliver([]byte("a"), false)
			if o, _ := s.take(false); o.HasRoom || s.IsFull() != isLarge || s.wakes != 0 {
				t.Errorf("%d bytes, partly read: room %v, full %v, %d wake-ups", size, o.HasRoom, s.IsFull(), s.wakes)
			}
			s.start(s.Read, 2)
			if o, _ := s.take(false); o.HasRoom != isLarge || s.IsFull() || (s.wakes == 1) != isLarge {
				t.Errorf("%d bytes, all read: room %v, full %v, %d wake-ups", size, o.HasRoom, s.IsFull(), s.wakes)
			}
		})
	}
}

func TestHeadsArriveInOrderAndBeforeAFailure(t *testing.T) {
	withStream(t, func(s *testStream) {
		status := func([]byte) (int, error) {
			res, err := s.NextHead()
			if err != nil {
				return 0, err
			}
			return res.Status, nil
		}
		first := s.start(status, 0)
		s.DeliverHead(&l7.Response{Status: 103})
		s.DeliverHead(&l7.Response{Status: 200})
		s.DeliverEnd(errBroken, nil)
		first.expect(103, nil)
		s.start(status, 0).expect(200, nil)
		s.start(status, 0).expect(0, errBroken)
	})
}

func TestEachEndInterruptsTheCallsThatItConcerns(t *testing.T) {
	late := os.ErrDeadlineExceeded
	for name, c := range map[string]struct {
		end         func(*testStream)
		read, write error
	}{
		"close":                {func(s *testStream) { s.Close() }, net.ErrClosed, net.ErrClosed},
		"close the output":     {func(s *testStream) { _ = s.CloseWrite() }, errWaits, io.ErrClosedPipe},
		"cancel":               {func(s *testStream) { s.Cancel(errBroken) }, errBroken, io.ErrClosedPipe},
		"detach":               {func(s *testStream) { s.Detach() }, errWaits, io.ErrClosedPipe},
		"detach and cancel":    {func(s *testStream) { s.Detach(); s.Cancel(errBroken) }, errWaits, io.ErrClosedPipe},
		"detach and end early": {func(s *testStream) { s.Detach(); s.EndWithResponse() }, io.EOF, io.ErrClosedPipe},
		"deadline":             {func(s *testStream) { _ = s.SetDeadline(time.Now()) }, late, late},
		"write deadline":       {func(s *testStream) { _ = s.SetWriteDeadline(time.Now()) }, errWaits, late},
	} {
		t.Run(name, func(t *testing.T) {
			withStream(t, func(s *testStream) {
				read, write := s.start(s.Read, 1), s.start(s.Write, window+1)
				c.end(s)
				read.expect(0, c.read)
				write.expect(window, c.write)
			})
		})
	}
}

func TestTheInputDoesNotEndBeforeTheResponse(t *testing.T) {
	withStream(t, func(s *testStream) {
		s.EndWithResponse()
		s.start(s.Read, 1).expect(0, errWaits)
	})
}

func TestInputThatCloseHasDroppedDoesNotLookComplete(t *testing.T) {
	withStream(t, func(s *testStream) {
		s.Deliver([]byte("a"), true)
		s.Close()
		s.start(s.Read, 1).expect(0, net.ErrClosed)
	})
}

func TestADetachedOrCancelledStreamDropsItsOutput(t *testing.T) {
	withStream(t, func(s *testStream) {
		s.start(s.Write, 1)
		s.Detach()
		s.Finish([]byte("last"), io.EOF, nil)
		s.expectOutput(false, "", nil)
	})
	withStream(t, func(s *testStream) {
		s.Finish([]byte("last"), io.EOF, nil)
		s.Cancel(errBroken)
		s.expectOutput(false, "", errBroken)
	})
}

func TestADeadlineExpiresOnTimeAndCanBeLifted(t *testing.T) {
	withStream(t, func(s *testStream) {
		read := s.start(s.Read, 1)
		_ = s.SetReadDeadline(time.Now().Add(time.Second))
		time.Sleep(time.Second - 1)
		read.expect(0, errWaits)
		time.Sleep(time.Nanosecond)
		read.expect(0, os.ErrDeadlineExceeded)
		for _, deadline := range []time.Time{time.Unix(1, 0), {}} { // net/http sets both for each request
			_ = s.SetReadDeadline(deadline)
			if s.in.timer != nil {
				t.Errorf("the deadline %v costs a timer", deadline)
			}
		}
		s.start(s.Read, 1).expect(0, errWaits)
	})
}
