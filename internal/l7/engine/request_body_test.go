package engine

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/l7"
)

func newLoop(t *testing.T) *loop.Loop {
	l, err := loop.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func panics(f func()) (did bool) {
	defer func() { did = recover() != nil }()
	f()
	return false
}

func TestAFilterLearnsWhetherItHasTheWholeBody(t *testing.T) {
	for _, test := range []struct {
		held                 string
		reads, length        int64
		ended, enough, whole bool
		prefix               string
	}{
		{length: -1, enough: true},
		{held: "ab", reads: 3, length: 9, prefix: "ab"},
		{held: "abc", reads: 3, length: -1, prefix: "abc"},
		{held: "abc", reads: 3, length: 3, prefix: "abc"},
		{held: "abc", reads: 3, length: 4, enough: true, prefix: "abc"},
		{held: "abcd", reads: 3, length: -1, enough: true, prefix: "abc"},
		{held: "abcd", reads: 3, length: -1, ended: true, enough: true, prefix: "abc"},
		{held: "ab", reads: 3, length: -1, ended: true, enough: true, whole: true, prefix: "ab"},
	} {
		b := requestBody{state: bodyHeld, data: []byte(test.held), ended: test.ended}
		p, whole := b.prefix(test.reads)
		if enough := b.hasEnough(test.reads, test.length); enough != test.enough || whole != test.whole || string(p) != test.prefix {
			t.Errorf("%+v: enough %v, whole %v, prefix %q", test, enough, whole, p)
		}
	}
}

func TestAHeldBodyArrivesAgainWhenItIsReleased(t *testing.T) {
	l, b, long := newLoop(t), new(requestBody), bytes.Repeat([]byte("x"), 2*ReplayLimit)
	expect(t, "held at first", b.wasHeld(), false)
	b.enter(bodyHeld)
	b.add(l, long)
	b.ended, b.trailers = true, l7.Header{{Name: "sum"}}
	b.drop(l)
	expect(t, "held", b.wasHeld(), true)
	expect(t, "complete while held", b.isComplete(), false)
	calls := 0
	b.release(l, func(p []byte, end bool, trailers l7.Header) {
		calls++
		expect(t, "all of it is passed on", bytes.Equal(p, long) && end && len(trailers) == 1, true)
		expect(t, "complete before its filters", b.isComplete(), false)
	})
	expect(t, "calls", calls, 1)
	expect(t, "held earlier", b.wasHeld(), true)
	expect(t, "a retry may keep as much", b.fits(len(long)), true)
	expect(t, "a retry may keep more", b.fits(len(long)+1), false)
}

func TestADroppedBodyCannotBeKeptAgain(t *testing.T) {
	l, b := newLoop(t), new(requestBody)
	b.add(l, []byte("a"))
	expect(t, "fits up to the limit", b.fits(ReplayLimit-1), true)
	expect(t, "fits beyond it", b.fits(ReplayLimit), false)
	b.drop(l)
	b.drop(l)
	b.endReplay()
	expect(t, "size", b.size(), 0)
	expect(t, "fits after a gap", b.fits(0), false)
	expect(t, "a wrong transition panics", panics(func() { b.enter(bodyKept) }), true)
}

func TestEachAttemptReplaysTheWholeSpool(t *testing.T) {
	l, b := newLoop(t), new(requestBody)
	newSpool := func() *spool.Body { return spool.NewFile(nil).NewBody(spool.Options{Loop: l, Rewinds: true}) }
	b.enter(bodyCollecting)
	b.collect(l, bytes.Repeat([]byte("a"), ReplayLimit-1), newSpool)
	expect(t, "a short body is in memory", b.spool == nil && b.isBuffered() && !b.isCollected, true)
	b.ended = true
	b.collect(l, []byte("z"), newSpool)
	b.enter(bodyKept)
	expect(t, "a long one is in the spool alone", b.isBuffered() && b.data == nil && b.isCollected, true)
	expect(t, "size", b.size(), ReplayLimit)
	for range 2 {
		b.rewind()
		expect(t, "waits for the backend", b.isPaused() && !b.isComplete(), true)
		all := make([]byte, ReplayLimit)
		b.spool.Read(all)
		expect(t, "the bytes after the first piece", string(bytes.TrimLeft(all, "a")), "z")
		b.endReplay()
		expect(t, "has been sent", !b.isPaused() && b.isComplete(), true)
	}
	s := b.spool
	b.drop(l)
	expect(t, "memory of the spool", s.Memory(), 0)
}

func TestALongBodyUsesOnlyItsClientsShare(t *testing.T) {
	var m memlimit.Watcher
	m.Limit.Store(8 << 20)
	greedy, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("198.51.100.1")
	body := func(extra int) *requestBody { return &requestBody{data: make([]byte, HighWater+extra)} }
	huge := body(1 << 20)
	expect(t, "a body beyond the share", huge.reserve(&m, greedy), false)
	expect(t, "a short one beside it", body(0).reserve(&m, greedy), true)
	expect(t, "a longer one", body(1).reserve(&m, greedy), false)
	expect(t, "that of another client", body(1).reserve(&m, other), true)
	huge.unreserve(&m, greedy)
	expect(t, "after the first has ended", body(1).reserve(&m, greedy), true)
}

func TestBytesBuyTimeUpToTheIdleTimeout(t *testing.T) {
	for _, test := range []struct {
		before, after time.Duration // in seconds; the time is 10, and the idle timeout 30
		bytes         int
		rate          int64
	}{{0, 40, 1, 1000}, {12, 16, 4000, 1000}, {12, 40, 1e6, 1000}, {12, 40, 1, 0}} {
		b := requestBody{deadline: test.before * time.Second}
		b.extendDeadline(10*time.Second, 30*time.Second, test.bytes, test.rate)
		if b.deadline != test.after*time.Second || b.tooSlow != (test.after < 40) {
			t.Errorf("%+v: deadline %v, too slow %v", test, b.deadline, b.tooSlow)
		}
	}
}
