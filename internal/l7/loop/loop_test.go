package loop

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const patience = time.Minute

// startLoop starts a loop that ends with the test.
func startLoop(t *testing.T) *Loop { return startLoopWithClock(t, nil) }

// startFrozenLoop starts a loop whose time passes only in advance, which returns once the expired timers have run.
func startFrozenLoop(t *testing.T) (l *Loop, advance func(time.Duration)) {
	var passed atomic.Int64
	start := time.Now()
	l = startLoopWithClock(t, func() time.Time { return start.Add(time.Duration(passed.Load())) })
	return l, func(d time.Duration) {
		runOn(t, l, func() { passed.Add(int64(d)) })
		runOn(t, l, func() {}) // this turn runs the timers
		runOn(t, l, func() {})
	}
}

func startLoopWithClock(t *testing.T, now func() time.Time) *Loop {
	t.Helper()
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}
	l.UseClock(now)
	ctx, cancel := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() {
		if err := l.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); run.Wait() })
	return l
}

// runOn runs f on the loop and waits for it.
func runOn(t *testing.T, l *Loop, f func()) {
	t.Helper()
	done := make(chan struct{})
	l.Post(func() { f(); close(done) })
	receive(t, done)
}

func receive[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(patience):
		t.Fatal("nothing happened")
	}
	return v
}

// recorder is a user that sends its events to a channel.
type recorder struct {
	conn    Conn
	events  chan string
	onBytes func(r *recorder, p []byte)
}

func (r *recorder) Received(p []byte) {
	if r.onBytes != nil {
		r.onBytes(r, p)
		return
	}
	r.events <- string(p)
}
func (r *recorder) Writable() { r.events <- "writable" }
func (r *recorder) Ended(err error) {
	switch {
	case err == io.EOF:
		r.events <- "EOF"
	case errors.Is(err, unix.ECONNRESET):
		r.events <- "reset"
	default:
		r.events <- err.Error()
	}
}
func (r *recorder) Connected(err error) {
	if err == nil {
		r.events <- "connected"
		return
	}
	r.events <- err.Error()
}

// pair returns the blocking end of a socket pair. r gets the other end, on l.
func pair(t *testing.T, l *Loop, r *recorder) *net.UnixConn {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fds[1]), "peer")
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	r.events = make(chan string, 100)
	runOn(t, l, func() {
		if err := r.conn.Init(l, fds[0], r); err != nil {
			t.Error(err)
		}
	})
	return c.(*net.UnixConn)
}

func (r *recorder) want(t *testing.T, want string) {
	t.Helper()
	if got := receive(t, r.events); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func read(t *testing.T, c net.Conn, n int) string {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(patience))
	b := make([]byte, n)
	if _, err := io.ReadFull(c, b); err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestBytesAndFINsGoBothWays(t *testing.T) {
	l := startLoop(t)
	r := new(recorder)
	c := pair(t, l, r)
	c.Write([]byte("hello"))
	r.want(t, "hello")
	runOn(t, l, func() { r.conn.Write([]byte("a")); r.conn.Write([]byte("b")); r.conn.CloseWrite() })
	if got := read(t, c, 2); got != "ab" {
		t.Errorf("got %q", got)
	}
	if n, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("got %d, %v, want EOF", n, err)
	}
	c.Write([]byte("still"))
	r.want(t, "still")
	c.Close()
	r.want(t, "EOF")
	runOn(t, l, r.conn.Close)
}

func TestWritesOfATurnAreSentTogether(t *testing.T) {
	l := startLoop(t)
	r := new(recorder)
	c := pair(t, l, r)
	runOn(t, l, func() {
		for range 1000 {
			r.conn.Write([]byte("x"))
		}
		if r.conn.Written() != 0 || r.conn.Buffered() != 1000 {
			t.Errorf("taken %d, buffered %d", r.conn.Written(), r.conn.Buffered())
		}
	})
	runOn(t, l, func() {
		if r.conn.Written() != 1000 || r.conn.Buffered() != 0 {
			t.Errorf("taken %d, buffered %d", r.conn.Written(), r.conn.Buffered())
		}
	})
	if got := read(t, c, 1000); strings.Trim(got, "x") != "" {
		t.Errorf("got %q", got)
	}
}

func TestPausedConnectionsReceiveNothing(t *testing.T) {
	l := startLoop(t)
	r := new(recorder)
	c := pair(t, l, r)
	runOn(t, l, r.conn.Pause)
	c.Write([]byte("later"))
	runOn(t, l, func() {}) // the event arrives in this turn
	runOn(t, l, func() {})
	if len(r.events) > 0 {
		t.Fatalf("got %q while paused", <-r.events)
	}
	runOn(t, l, r.conn.Resume)
	r.want(t, "later")
}

func TestSlowReadersGetEverything(t *testing.T) {
	l := startLoop(t)
	r := new(recorder)
	c := pair(t, l, r)
	big := strings.Repeat("0123456789", 1<<20)
	runOn(t, l, func() { r.conn.Write([]byte("head ")); r.conn.Write([]byte(big)) })
	runOn(t, l, func() {
		if r.conn.Buffered() == 0 {
			t.Error("nothing waits")
		}
	})
	if got := read(t, c, len(big)+5); got != "head "+big {
		t.Error("other bytes arrived")
	}
	r.want(t, "writable")
	runOn(t, l, func() {
		r.conn.Write([]byte(big))
		r.conn.Finish()
	})
	c.SetReadDeadline(time.Now().Add(patience))
	if got, _ := io.ReadAll(c); string(got) != big {
		t.Errorf("%d bytes arrived, want %d", len(got), len(big))
	}
	runOn(t, l, func() {
		if !r.conn.Closed() {
			t.Error("not closed after Finish")
		}
	})
}

func TestBlockedOutputLeavesABufferThatIsThreeQuartersEmpty(t *testing.T) {
	size := sizes[len(sizes)-1]
	for unsent, moves := range map[int]bool{size / 4: true, size/4 + 1: false} {
		c := Conn{loop: newTestLoop(), out: make([]byte, size)}
		want := strings.Repeat("x", unsent)
		c.sent = uint32(size - unsent)
		copy(c.out[c.sent:], want)
		c.shrink()
		if (c.sent == 0) != moves || string(c.out[c.sent:]) != want {
			t.Errorf("%d unsent bytes of %d are at %d in a buffer of %d", unsent, size, c.sent, cap(c.out))
		}
	}
}

func TestPeersThatReadNothingAreClosed(t *testing.T) {
	l, advance := startFrozenLoop(t)
	r := new(recorder)
	pair(t, l, r)
	runOn(t, l, func() { r.conn.Write(make([]byte, 10<<20)) })
	for range 10 { // a late acknowledgement restarts the timeout
		advance(time.Minute)
	}
	r.want(t, ErrStalled.Error()+" for 1m0s (timeout.idle)")
	runOn(t, l, r.conn.Close)
}

// An event that was fetched before its connection closed must not reach a new connection
// with the same index.
func TestStaleEventsAreDropped(t *testing.T) {
	l := startLoop(t)
	var second recorder
	var first, closer recorder
	c1, c2 := pair(t, l, &closer), pair(t, l, &first)
	pair(t, l, &second)
	runOn(t, l, second.conn.Close) // frees its index
	both := func(r *recorder, p []byte) {
		if first.conn.Closed() || closer.conn.Closed() {
			return // only the first event acts
		}
		other := &first
		if r == &first {
			other = &closer
		}
		other.conn.Close()
		fds, _ := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		unix.Write(fds[1], []byte("new"))
		second.conn.Init(l, fds[0], &second)
		if second.conn.index != other.conn.index {
			t.Errorf("the new one is at %d, not %d", second.conn.index, other.conn.index)
		}
	}
	closer.onBytes, first.onBytes = both, both
	runOn(t, l, func() { // both events arrive in the same turn
		c1.Write([]byte("x"))
		c2.Write([]byte("y"))
	})
	second.want(t, "new")
}

func TestLoopsStealConnections(t *testing.T) {
	a, b := startLoop(t), startLoop(t)
	r := &recorder{}
	c := pair(t, a, r)
	fd := r.conn.Steal()
	moved := &recorder{events: make(chan string, 10)}
	runOn(t, b, func() { moved.conn.Init(b, fd, moved) })
	c.Write([]byte("hello"))
	moved.want(t, "hello")
	runOn(t, a, r.conn.Forget)
	runOn(t, b, func() { moved.conn.Write([]byte("back")) })
	if got := read(t, c, 4); got != "back" {
		t.Errorf("got %q", got)
	}
	if len(r.events) > 0 {
		t.Errorf("the old loop reported %q", <-r.events)
	}
	runOn(t, b, moved.conn.Close)
}

func TestPostFromManyGoroutines(t *testing.T) {
	l := startLoop(t)
	const n = 1000
	sum := 0
	var posting sync.WaitGroup
	for range 10 {
		posting.Go(func() {
			for range n {
				l.Post(func() { sum++ })
			}
		})
	}
	posting.Wait()
	runOn(t, l, func() {
		if sum != 10*n {
			t.Errorf("%d of %d ran", sum, 10*n)
		}
	})
}

// The wall clock may be set while the loop runs.
func TestLastTurnIgnoresTheWallClock(t *testing.T) {
	l := startLoop(t)
	if beat := l.LastTurn(); !strings.Contains(beat.String(), " m=") {
		t.Errorf("the beat %s has no monotonic reading: a clock that is set makes its age", beat)
	}
	runOn(t, l, func() { // as if the clock had been set since
		l.wall = l.wall.Round(0).Add(-time.Hour)
		l.wallAt -= time.Second
	})
	runOn(t, l, func() {
		if off := time.Since(l.Time().Round(0)).Abs(); off > time.Minute {
			t.Errorf("the loop's clock is %s off", off)
		}
	})
}

func TestTimesFromBeforeTheStartArePositive(t *testing.T) {
	l, _ := newSteppedLoop(t)
	if aYearAgo := l.Now() - 365*24*time.Hour; aYearAgo <= 0 {
		t.Errorf("a connection that is a year old began at %v, which looks like no time at all", aYearAgo)
	}
}

func TestIdleLoopsUpdateLastTurn(t *testing.T) {
	l := startLoop(t)
	for first := l.LastTurn(); l.LastTurn() == first; {
		if time.Since(first) > patience {
			t.Fatal("no beat")
		}
		runtime.Gosched()
	}
}

func TestPeersThatReadTooSlowlyAreClosed(t *testing.T) {
	l, advance := startFrozenLoop(t)
	r := new(recorder)
	c := pair(t, l, r)
	runOn(t, l, func() {
		l.SetMinRate(1 << 40)
		r.conn.Write(make([]byte, 4<<20))
	})
	for range 4 {
		read(t, c, 256<<10) // more than the socket holds
		advance(RateWindow/4 + Tick)
	}
	r.want(t, ErrSlow.Error())
	runOn(t, l, r.conn.Close)
}
