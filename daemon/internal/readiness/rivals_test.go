package readiness

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestOnlyASuccessEndsAFaultOfTrafficWhileTheNodeHasRivals(t *testing.T) {
	var s scorer
	now, in, closed := time.Unix(1, 0), input{rivals: []string{"b"}}, handshakeCheck+"web"
	shared := report{Faults: map[Check]string{route4Check: "", poolCheck + "dead": ""}}
	before := s.score(shared, in, now)
	broken := s.score(report{Faults: map[Check]string{route4Check: "", poolCheck + "dead": "", closed: ""}}, in, now)
	if broken.Score <= before.Score {
		t.Errorf("shared faults hide another one: the score goes from %x to %x", before.Score, broken.Score)
	}
	now = now.Add(time.Hour)
	if got := s.score(shared, in, now); got != broken {
		t.Errorf("without traffic, the score is %x", got.Score)
	}
	in.results = map[Check]result{closed: {succeeded: now}}
	if got := s.score(shared, in, now); got != before {
		t.Errorf("after a success, the score is %x", got.Score)
	}
}

func TestAnUnresponsiveRivalGetsNoConnectionsUntilItFindsThisNodeAgain(t *testing.T) {
	now, b := time.Unix(1, 0), []string{"b"}
	tr := newTracker("a", false, now)
	for i, c := range []struct {
		rivals                  []string
		unresponsive, localOnly bool
	}{{nil, true, false}, {b, false, false}, {b, true, true}, {b, false, true}, {nil, false, false}} {
		in := input{rivals: c.rivals, peers: map[string]peer{"b": {weighted: true, unresponsive: c.unresponsive}}}
		if _, s, _ := tr.step(in, now); s.LocalOnly != c.localOnly {
			t.Errorf("step %d: the state is %+v", i, s)
		}
	}
}

func TestADeadRivalIsBypassedUntilItsRowsHaveMoved(t *testing.T) {
	now := time.Unix(1, 0)
	tracker := newTracker("a", false, now)
	in := input{rivals: []string{"b"}, members: []steering.Member{{Name: "a"}, {Name: "b"}}}
	if _, s, _ := tracker.step(in, now); !s.LocalOnly {
		t.Error("the node forwards new connections to its rival")
	}
	in.members = in.members[:1]
	if _, s, _ := tracker.step(in, now.Add(steering.TransitionFor)); !s.LocalOnly {
		t.Error("during the row transition, SYNs visit the rival as the previous owner")
	}
	if _, s, _ := tracker.step(in, now.Add(2*steering.TransitionFor)); s.LocalOnly {
		t.Error("the node keeps all connections, although its rival has no rows")
	}
}

func TestFailuresOfClientsNeverOutweighAMeasuredFault(t *testing.T) {
	score := func(faults map[Check]string) uint64 {
		return new(scorer).score(report{Faults: faults}, input{rivals: []string{"b"}}, time.Unix(1, 0)).Score
	}
	if got := score(map[Check]string{connectCheck + "app": "", handshakeCheck + "vip" + natSuffix: ""}); got != 0 {
		t.Errorf("failures that a backend can cause give the score %x", got)
	}
	if score(map[Check]string{handshakeCheck + "a": "", handshakeCheck + "b": ""}) >= score(map[Check]string{poolCheck + "app": ""}) {
		t.Error("a SYN flood gives the VIP to a node without backends")
	}
}

func TestPoolsWithoutACheckAreProbedOnlyWhileTheNodeHasRivals(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	open, closed := &config.Backend{Address: l.Addr().String()}, &config.Backend{Address: "127.0.0.1:1"}
	unreachable := &config.Backend{Address: "224.0.0.1:1"} // TCP cannot connect to a multicast group
	c := &config.Config{Pools: []*config.Pool{
		{Backends: []*config.Backend{closed, open}}, {Backends: []*config.Backend{closed}}, {Backends: []*config.Backend{unreachable}},
		{Backends: []*config.Backend{closed}, Check: &config.Check{}},
	}}
	// The clock of the bubble stands still during network I/O, so no second round begins.
	synctest.Test(t, func(t *testing.T) {
		for want, rivals := range map[int][]string{0: nil, probeRefused + probeLost: {"b"}} {
			var p poolProbes
			v := View{Config: c, Rivals: rivals}
			p.faults(t.Context(), v, time.Now())
			p.running.Wait()
			if got := p.faults(t.Context(), v, time.Now()); got != want {
				t.Errorf("with the rivals %v, the node has %d faults, want %d", rivals, got, want)
			}
		}
	})
}
