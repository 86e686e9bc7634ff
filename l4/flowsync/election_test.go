package flowsync

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

var (
	database = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 5432}
	mail     = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 25}
)

// A span is a range of seconds. The nodes are apart from 0 to 300, and have met since -300.
type span struct{ from, to int }

func (s span) has(second int) bool { return s.from <= second && second < s.to }

// A history has the events of one node.
type history struct {
	starts              int  // 0: at the beginning
	adopts              bool // at that start, the datapath of an earlier process
	database, mail, all span // the times without a backend
}

// The other node has the first name, so it wins among equal claims.
func TestTheSurvivorOfTwoNodesLeads(t *testing.T) {
	const began, end = -300, 300
	linkDown := history{all: span{0, end}}
	for name, c := range map[string]struct{ survivor, other history }{
		"the other node loses its link":                    {history{}, linkDown},
		"the survivor is young":                            {history{starts: -30}, linkDown},
		"the survivor is upgraded meanwhile":               {history{starts: 100, adopts: true}, linkDown},
		"the survivor loses another service meanwhile":     {history{mail: span{100, 110}}, linkDown},
		"the survivor loses that service meanwhile":        {history{database: span{100, 110}}, linkDown},
		"the other node starts, and long has no peer":      {history{}, history{starts: 10}},
		"it starts without its network":                    {history{all: span{100, 110}}, history{starts: 10, all: span{10, end}}},
		"it starts without peers, and sees a loss first":   {history{all: span{101, 111}}, history{starts: 10, all: span{100, 110}}},
		"it starts while all checks fail":                  {history{all: span{-100, 999}}, history{starts: 290, all: span{295, 999}}},
		"it joins a single node whose checks have failed":  {history{starts: 5, all: span{100, 999}}, history{starts: 290}},
		"it is upgraded while it is cut off from all else": {history{}, history{starts: 100, adopts: true, all: span{0, end}}},
	} {
		histories := map[string]history{"a": c.other, "b": c.survivor}
		elections, states := map[string]*election{}, map[string]state{}
		for second := began; second <= end; second++ {
			for node, h := range histories {
				if second == began || h.starts != 0 && second == h.starts {
					elections[node] = new(newElection(node, second == began || !h.adopts))
				}
				living, lost := states, h.all.has(second)
				if (span{0, end}).has(second) {
					living = nil
				}
				services := map[steering.VIP]bool{database: lost || h.database.has(second), mail: lost || h.mail.has(second)}
				states[node] = elections[node].observe(living, nil, services, time.Unix(int64(1000+second), 0))
			}
		}
		if a, b := elections["a"].leaders(states)[database], elections["b"].leaders(states)[database]; a != "b" || b != "b" {
			t.Errorf("%s: the nodes select %q and %q", name, a, b)
		}
		if !elections["a"].isDoubted(database) {
			t.Errorf("%s: the other node adopts no ring", name)
		}
	}
}

func TestTheLossOfAServiceCastsNoDoubtOnAnother(t *testing.T) {
	e, peers, now := newElection("a", true), map[string]state{"b": {}}, time.Unix(1000, 0)
	e.observe(peers, nil, map[steering.VIP]bool{database: false, mail: false}, now)
	own := e.observe(peers, nil, map[steering.VIP]bool{database: false, mail: true}, now.Add(time.Hour))
	leaders := e.leaders(map[string]state{"a": own, "b": {}})
	if e.isDoubted(database) || !e.isDoubted(mail) || leaders[database] != "a" || leaders[mail] != "b" {
		t.Errorf("with the state %+v, the leaders are %v", own, leaders)
	}
}

func TestANodeThatAvoidsABackendComesLastAmongEqualClaims(t *testing.T) {
	e := newElection("c", true)
	own := e.observe(nil, nil, map[steering.VIP]bool{database: false, mail: false}, time.Unix(1000, 0))
	avoider := state{Transitions: []steering.Transition{{VIP: database, Avoids: []netip.Addr{netip.MustParseAddr("10.0.0.21")}}}}
	if leaders := e.leaders(map[string]state{"a": avoider, "b": {}, "c": own}); leaders[database] != "b" || leaders[mail] != "a" {
		t.Errorf("of three nodes, the leaders are %v", leaders)
	}
	if leaders := e.leaders(map[string]state{"a": avoider, "c": own}); leaders[database] != "a" {
		t.Errorf("of two nodes, the leaders are %v", leaders)
	}
}
