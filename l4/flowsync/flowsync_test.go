package flowsync

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// ownRecords is the gossip of a single member.
type ownRecords map[string][]byte

func (o ownRecords) Publish(part string, body []byte, _ bool) error {
	o[part] = body
	return nil
}

func (o ownRecords) Records(part string) []api.GossipRecord {
	return []api.GossipRecord{{Member: "a", Part: part, Alive: true, Body: o[part]}}
}

type fixedRings struct {
	Datapath
	rings []steering.Ring
}

func (f *fixedRings) Rings() []steering.Ring { return slices.Clone(f.rings) }

// doubledPools returns the rings of pools that have grown from 3 to 6 backends, and makes "a" their leader.
func doubledPools(pools int) (rings []steering.Ring, leaders map[steering.VIP]string) {
	random, leaders := rand.New(rand.NewPCG(1, 2)), map[steering.VIP]string{}
	for i := range pools {
		r := steering.Ring{VIP: steering.VIP{Addr: database.Addr, Port: uint16(1 + i)}, Previous: make([]uint16, steering.Rows)}
		for place := range r.Previous {
			r.Previous[place] = uint16(max(0, random.IntN(6)-2))
		}
		rings, leaders[r.VIP] = append(rings, r), "a"
	}
	return rings, leaders
}

func TestALeaderOffersAllRingsOrReportsThatItCannot(t *testing.T) {
	var events []string
	gossip, datapath := ownRecords{}, &fixedRings{}
	s := New(Options{Node: "a", Datapath: datapath, Gossip: gossip, Note: func(e lb.Event) { events = append(events, e.Kind) }}, time.Now())
	for i, c := range []struct {
		pools  int
		fit    bool
		events []string
	}{{6, true, nil}, {17, false, []string{"rings.exceeded"}}, {1, true, []string{"rings.recovered"}}} {
		var leaders map[steering.VIP]string
		datapath.rings, leaders = doubledPools(c.pools)
		events = nil
		if err := s.offerRings(leaders, uint64(1+i)); err != nil {
			t.Fatal(err)
		}
		offers, _ := s.rings.read(gossip)
		if got := len(unpackRings(offers["a"])); (got == c.pools) != c.fit || !slices.Equal(events, c.events) {
			t.Errorf("%d of %d rings are offered, with the events %q", got, c.pools, events)
		}
		if problems := s.Problems(); (len(problems) == 0) != c.fit {
			t.Errorf("with %d rings, the problems are %v", c.pools, problems)
		}
	}
}

// fixedFlows has no service.
type fixedFlows struct {
	Datapath
	flows int
}

func (fixedFlows) Transitions() ([]steering.Transition, uint64) { return nil, 0 }

func (f fixedFlows) RecordedFlows() ([]steering.RecordedFlows, error) {
	return []steering.RecordedFlows{{VIP: database, Backend: database.Addr, Hashes: make([]uint64, f.flows)}}, nil
}

func TestUnpublishedConnectionsAreAProblemWhileTheyLast(t *testing.T) {
	var events []string
	datapath := &fixedFlows{}
	note := func(e lb.Event) { events = append(events, e.Kind) }
	s := New(Options{Node: "a", Datapath: datapath, Gossip: ownRecords{}, Note: note}, time.Now())
	for _, datapath.flows = range []int{20000, 30000, 40000, 20000, 30000} {
		if _, err := s.publishFlows(nil); err != nil || (len(s.Problems()) > 0) != (datapath.flows > 20000) {
			t.Errorf("with %d connections, the problems are %v: %v", datapath.flows, s.Problems(), err)
		}
	}
	if _, err := s.Round(time.Now()); err != nil || len(s.Problems()) > 0 {
		t.Errorf("without a service, the problems are %v: %v", s.Problems(), err)
	}
	if !slices.Equal(events, slices.Repeat([]string{"flows.exceeded", "flows.recovered"}, 2)) {
		t.Errorf("the events are %q", events)
	}
}
