package node

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestAnEpochIsKeptWhileAMemberNeedsIt(t *testing.T) {
	e := steering.Epoch{Counter: 5, Origin: "a", Members: []steering.Member{{Name: "a", Weight: 4}, {Name: "b", Weight: 4}, {Name: "c"}}}
	not := needs{Knows: mark{6, "b"}}
	yes := needs{Knows: mark{6, "b"}, Epochs: []uint64{1, e.Digest()}}
	const most = time.Minute
	for _, c := range []struct {
		sentence  string
		age       time.Duration
		dead      []string
		published map[string]needs
		needless  bool
	}{
		{"no member needs it; members without weight do not count", 20 * time.Second, nil, map[string]needs{"a": not, "b": not}, true},
		{"one needs it", 20 * time.Second, nil, map[string]needs{"a": not, "b": yes}, false},
		{"a member has published nothing", 20 * time.Second, nil, map[string]needs{"a": not}, false},
		{"a member published before it had a newer epoch", 20 * time.Second, nil, map[string]needs{"a": not, "b": {Knows: mark{5, "a"}}}, false},
		{"a newer one of the same number", 20 * time.Second, nil, map[string]needs{"a": not, "b": {Knows: mark{5, "b"}}}, true},
		{"it was replaced just now", 5 * time.Second, nil, map[string]needs{"a": not, "b": not}, false},
		{"the member that needs it is dead", 20 * time.Second, []string{"b"}, map[string]needs{"a": not, "b": yes}, true},
		{"its time is over: what needs it is closed now", most + closingTime, nil, map[string]needs{"a": not, "b": yes}, false},
		{"what needed it is closed", most + 3*closingTime, nil, map[string]needs{"a": not, "b": yes}, true},
	} {
		if got := unused(e, c.age, most, c.dead, c.published); got != c.needless {
			t.Errorf("%s: needless %v", c.sentence, got)
		}
	}
}

func TestMovedConnectionsDrainInTimeAfterSlowExaminations(t *testing.T) {
	began := time.Unix(100, 0)
	r := &retention{replaced: map[uint64]time.Time{7: began}}
	found := []Stragglers{{Epoch: 7, Flows: 1, Clients: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:4000")}}}
	now := began
	for draining, next := range []time.Duration{15 * time.Second, time.Minute} {
		r.next = now.Add(time.Hour)
		r.drainMoved(found, now, time.Minute)
		if len(r.moved) != draining || r.next.Sub(began) != next {
			t.Errorf("after %s, %v drain, and the next examination is after %s", now.Sub(began), r.moved, r.next.Sub(began))
		}
		now = r.next
	}
}

func TestForgottenEpochsStayForgotten(t *testing.T) {
	list := []steering.Epoch{{Counter: 3}, {Counter: 2}, {Counter: 1}}
	r := &retention{}
	now := time.Unix(100, 0)
	r.note(list, now)
	if len(r.replaced) != 2 || r.replaced[list[0].Digest()] != (time.Time{}) {
		t.Errorf("replaced: %v", r.replaced)
	}
	r.remember(list, []uint64{list[2].Digest()})
	r.tidy(list[:2])
	if len(r.forgotten) != 1 || len(r.replaced) != 2 {
		t.Errorf("one is forgotten: %v, %v", r.forgotten, r.replaced)
	}
	r.remember(list[:2], []uint64{list[2].Digest()})
	if len(r.forgotten) != 1 {
		t.Errorf("it is still forgotten: %v", r.forgotten)
	}
	r.remember(list[:2], nil) // a member needs the epoch again
	r.tidy(list[:2])
	if len(r.forgotten) != 0 || len(r.replaced) != 1 {
		t.Errorf("none is forgotten: %v, %v", r.forgotten, r.replaced)
	}
}

func TestADrainingMemberWithoutASupervisorStaysListed(t *testing.T) {
	a, b := steering.Member{Name: "a", Weight: 4}, steering.Member{Name: "b"}
	list := []steering.Epoch{{Counter: 3, Members: []steering.Member{a}}, {Counter: 2, Members: []steering.Member{a, b}}, {Counter: 1, Members: []steering.Member{a, b}}}
	peers := []api.Peer{{Member: a, State: api.PeerAlive}, {Member: b, State: api.PeerDead}}
	if got := lastListings(list, peers, nil); len(got) != 1 || got[0] != list[1].Digest() {
		t.Errorf("its fast path replies: %x", got)
	}
	if got := lastListings(list, peers, []string{"b"}); got != nil {
		t.Errorf("its fast path is silent: %x", got)
	}
}
