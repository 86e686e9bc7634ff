package quic

import (
	"net/netip"
	"slices"
	"testing"

	quicgo "github.com/quic-go/quic-go"
)

func TestTheLargestConnectionOfTheLargestNetworkEndsFirst(t *testing.T) {
	b := Budget{limit: 100}
	var ended []string
	open := func(name, network string, bytes int64) *charge {
		c := new(charge)
		b.attach(c, netip.MustParseAddr(network), func() { ended = append(ended, name) })
		b.set(c, bytes)
		return c
	}
	open("single", "192.0.2.1", 35)
	many := open("small", "192.0.2.2", 10)
	open("large", "192.0.2.2", 30)
	open("medium", "192.0.2.2", 20)
	if modest := open("modest", "192.0.2.3", 1); b.mayGrow(many) || !b.mayGrow(modest) || len(ended) > 0 {
		t.Errorf("near the limit, windows grow for the wrong network, or %v have ended", ended)
	}
	open("new", "192.0.2.4", 10)
	if !slices.Equal(ended, []string{"large"}) || b.Used() != 76 {
		t.Errorf("%v have ended, and %d bytes remain", ended, b.Used())
	}
}

func TestFramesAreChargedByTheirMemoryUntilTheyAreRead(t *testing.T) {
	u := &unread{budget: new(Budget), streams: map[quicgo.StreamID]*unreadStream{}}
	u.accepted(0)
	const frames, length = 1000, 50
	for i := range int64(frames) {
		u.received(0, (i+1)*length, length)
	}
	if want := int64(streamCost + frames*(length+frameCost+entryCost)); u.total != want || u.budget.Used() < want-chargeStep {
		t.Errorf("%d bytes are counted and %d charged, want %d", u.total, u.budget.Used(), want)
	}
	u.consumed(0, frames*length)
	if u.total != streamCost+frames*entryCost {
		t.Errorf("%d bytes are counted after the read", u.total)
	}
	u.add(maxCharge)
	if !u.charge.evicted || u.budget.Used() != 0 {
		t.Error("a connection may exceed its limit")
	}
}

func TestLargeWindowsNeedRoomInTheBudget(t *testing.T) {
	b, one, other := &Budget{limit: 1 << 30}, &charge{network: netip.MustParseAddr("192.0.2.1")}, netip.MustParseAddr("192.0.2.2")
	for _, step := range [][3]int64{{0, maxStreamWindow, maxStreamWindow}, {1 << 26, streamWindow, maxStreamWindow},
		{1 << 29, streamWindow, streamWindow}} {
		b.book(one, step[0])
		if b.streamWindow(one.network) != step[1] || b.streamWindow(other) != step[2] {
			t.Errorf("%v: got %d and %d", step, b.streamWindow(one.network), b.streamWindow(other))
		}
	}
}
