package cluster

import (
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// host is a node in a model of heartbeats and doubts.
type host struct {
	*Cluster
	serves     bool // its kernel replies, and its event loops run
	supervised bool // its supervisor runs
	lags       bool // its event loops pause, but its kernel replies
	filtered   bool // it receives no gossip
}

// hosts has the nodes of that model. Only the link between a and b can be cut.
type hosts struct {
	byName map[string]*host
	names  []string
	cut    bool
}

func newHosts(count int) *hosts {
	all := &hosts{byName: map[string]*host{}}
	for i := range count {
		all.names = append(all.names, string(rune('a'+i)))
	}
	for _, name := range all.names {
		c := &Cluster{view: newView(self(name))}
		c.gossip = &gossiper{cluster: c, name: name}
		all.byName[name] = &host{Cluster: c, serves: true, supervised: true}
		for _, other := range all.names {
			if other != name {
				c.setPeerLocked(peer{Member: self(other), evidence: evidence{reported: api.PeerAlive}})
			}
		}
	}
	return all
}

func (all *hosts) linked(x, y string) bool { return !all.cut || x+y != "ab" && x+y != "ba" }

func (all *hosts) round() {
	for _, name := range all.names {
		h := all.byName[name]
		if !h.supervised {
			continue
		}
		heartbeats := map[netip.Addr]steering.Heartbeat{}
		for other, o := range all.byName {
			replies := o.serves && all.linked(name, other)
			heartbeats[self(other).Address] = steering.Heartbeat{
				Silent: !replies, Serving: replies && !o.lags, Supervised: replies && o.supervised, View: o.removed(),
			}
		}
		for _, l := range h.judge(heartbeats) {
			var d doubt
			if to := all.byName[l.to]; to.supervised && !to.filtered && !h.filtered && all.linked(name, l.to) &&
				json.Unmarshal(l.body[1:], &d) == nil {
				h.acceptObjection(to.objectTo(d))
			}
		}
	}
}

// removed stands for the view of a node: it has a bit for each peer that the node finds dead.
func (h *host) removed() (bits uint16) {
	for name, p := range h.view.peers {
		if !p.state.Serves() {
			bits |= 1 << (name[0] - 'a')
		}
	}
	return bits
}

func (h *host) hear(name string, state api.PeerState) {
	p := h.view.peers[name]
	p.evidence = p.afterReport(state)
	h.setPeerLocked(p)
}

// Faults strike up to three of the nodes a, b and c, and memberlist notices them at any time, or never. As on a full link, it
// also reports nodes as dead whose supervisors run.
func TestANodeIsDeadOnlyIfNeitherItsWorkersNorItsSupervisorRun(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := newHosts(rapid.IntRange(4, 20).Draw(t, "nodes"))
		for range 20 {
			all.heal()
			all.cut = rapid.Bool().Draw(t, "cut")
			noticed := map[string]int{}
			for _, name := range all.names[:3] {
				h := all.byName[name]
				h.supervised = rapid.Bool().Draw(t, "supervised")
				h.serves = rapid.Bool().Draw(t, "serves") || all.cut && h.supervised
				noticed[name] = rapid.IntRange(0, 3*deadAfter).Draw(t, "noticed")
			}
			for round := range 2 * deadAfter {
				all.round()
				all.eachOpinion(func(judge, h *host, name string) {
					if at, struck := noticed[name]; struck && at == round {
						judge.hear(name, api.PeerDead)
					}
					lives, state := h.serves || h.supervised, judge.peer(name).state
					if lives != state.Serves() && (lives || round >= deadAfter) {
						t.Fatalf("in round %d, %s finds %s %s; it serves: %t, its supervisor runs: %t",
							round, judge.gossip.name, name, state, h.serves, h.supervised)
					}
				})
			}
		}
	})
}

func (all *hosts) eachOpinion(do func(judge, h *host, name string)) {
	for _, judge := range all.byName {
		for name, h := range all.byName {
			if judge.supervised && judge != h {
				do(judge, h, name)
			}
		}
	}
}

func (all *hosts) heal() {
	all.cut = false
	for _, h := range all.byName {
		h.serves, h.supervised = true, true
	}
	all.eachOpinion(func(judge, _ *host, name string) { judge.hear(name, api.PeerAlive) })
	all.round()
}

func TestHeartbeatsExcuseOnlyASupervisorThatDoesNotRun(t *testing.T) {
	for _, c := range []struct {
		sentence             string
		supervised, filtered bool
		want                 api.PeerState
	}{
		{"a pause", false, false, api.PeerUnresponsive},
		{"a mistake of memberlist", true, false, api.PeerUnresponsive},
		{"a filtered port", true, true, api.PeerDead},
	} {
		all := newHosts(3)
		all.round()
		a, b := all.byName["a"], all.byName["b"]
		b.supervised, b.filtered = c.supervised, c.filtered
		a.hear("b", api.PeerDead)
		all.byName["c"].hear("b", api.PeerDead)
		for round := range 10 * isolatedAfter {
			all.round()
			if got := a.peer("b").state; round < isolatedAfter && !got.Serves() || round > isolatedAfter+stalledAfter && got != c.want {
				t.Fatalf("%s: the node is %s in round %d", c.sentence, got, round)
			}
		}
		b.filtered = false
		all.heal()
		if p := a.peer("b"); !p.alive() || !p.beating {
			t.Errorf("%s: after the repair, the evidence is %+v", c.sentence, p.evidence)
		}
	}
}

func TestFilteredNodesLeaveTheServiceOnlyIfAMajorityRemains(t *testing.T) {
	for _, c := range []struct {
		nodes             int
		filtered, leaving string
	}{{3, "a", "a"}, {5, "be", "be"}, {4, "cd", ""}, {2, "a", ""}, {3, "abc", ""}, {5, "abc", ""}} {
		all := newHosts(c.nodes)
		all.round()
		for _, phase := range [][2]string{{c.filtered, c.leaving}, {"", ""}} {
			all.heal()
			for name, h := range all.byName {
				h.filtered = strings.Contains(phase[0], name)
			}
			all.eachOpinion(func(judge, h *host, name string) {
				if judge.filtered || h.filtered {
					judge.hear(name, api.PeerDead)
				}
			})
			for round := range 3 * isolatedAfter {
				all.byName["b"].lags = round > 2*isolatedAfter && round < 2*isolatedAfter+stalledAfter
				all.round()
			}
			all.eachOpinion(func(judge, h *host, name string) {
				leaves, state := strings.Contains(phase[1], name), judge.peer(name).state
				if h.Excluded() != leaves || state.Serves() == (leaves && !judge.Excluded()) {
					t.Errorf("%q of %d are filtered: %s finds %s %s, which is excluded: %t",
						phase[0], c.nodes, judge.gossip.name, name, state, h.Excluded())
				}
			})
		}
	}
}

func TestAHostWhoseKernelRepliesIsDeadOnlyWhenMemberlistAgrees(t *testing.T) {
	e := evidence{reported: api.PeerAlive, watched: true}
	for range 2 * deadAfter {
		e = e.afterRound(steering.Heartbeat{}, true)
	}
	if before, after := e.verdict(), e.afterReport(api.PeerDead).verdict(); before != api.PeerAlive || after != api.PeerDead {
		t.Errorf("the host is %s before the report, and %s after it", before, after)
	}
}

func TestAnObjectionDuringAStallDoesNotExcuseALaterCrash(t *testing.T) {
	e := evidence{reported: api.PeerAlive, watched: true}.afterRound(steering.Heartbeat{}, true).afterObjection(true)
	for range deadAfter {
		e = e.afterRound(steering.Heartbeat{Silent: true}, true)
	}
	if e.verdict() != api.PeerDead {
		t.Errorf("the evidence is %+v", e)
	}
}

// The node a was cut off for a moment, and has removed both others.
func TestARemovedMemberReturnsAtOnceAndBringsBackAPausedOne(t *testing.T) {
	for _, removed := range []string{"c", "c b"} {
		w := newWorld()
		w.do(t, "start a b c")
		w.converge([]string{"a", "b", "c"})
		w.views["c"].updatePeer(peer{Member: self("b"), ready: true, state: api.PeerUnresponsive, evidence: evidence{beating: true}})
		for name := range strings.FieldsSeq(removed) {
			w.find("a", name, api.PeerDead)
		}
		w.views["c"].merge(w.views["a"].epochs)
		w.createEpochs("c")
		if removal, got := w.views["a"].current(), w.views["c"].current(); len(removal.Members) == 3 || len(got.Members) != 3 {
			t.Errorf("%s is followed by %s", describe(removal), describe(got))
		}
	}
}

func TestAMemberBringsBackAPausedPeerThatItHasRemoved(t *testing.T) {
	w := newWorld()
	w.do(t, "start a b c")
	w.converge([]string{"a", "b", "c"})
	w.find("a", "b", api.PeerDead)
	removal := w.views["a"].current()
	w.views["a"].updatePeer(peer{Member: self("b"), ready: true, state: api.PeerUnresponsive, evidence: evidence{beating: true}})
	w.createEpochs("a")
	if got := w.views["a"].current(); len(removal.Members) != 2 || len(got.Members) != 3 {
		t.Errorf("%s is followed by %s", describe(removal), describe(got))
	}
}

// The supervisor of b has paused before it learnt of a, so b has never replied to a's heartbeats.
func TestANewcomerAsksWitnessesBeforeItRemovesAMember(t *testing.T) {
	all := newHosts(3)
	a, b := all.byName["a"], all.byName["b"]
	all.cut, b.supervised = true, false
	all.round()
	a.hear("b", api.PeerDead)
	for _, b.serves = range []bool{true, false} {
		for range 2 * stalledAfter {
			all.round()
		}
		if got := a.peer("b").state; got.Serves() != b.serves {
			t.Errorf("the node is %s; it serves: %t", got, b.serves)
		}
	}
}

func TestARenamedHostDoesNotKeepItsOldNameAlive(t *testing.T) {
	all := newHosts(2)
	all.round()
	a, renamed := all.byName["a"], self("b")
	renamed.Name = "new"
	a.hear("b", api.PeerDead)
	a.setPeerLocked(peer{Member: renamed, evidence: evidence{reported: api.PeerAlive}})
	for range deadAfter {
		a.judge(map[netip.Addr]steering.Heartbeat{renamed.Address: {Serving: true}})
	}
	if got := a.peer("b").state; got != api.PeerDead {
		t.Errorf("the old name is %s", got)
	}
}

func TestAJoinWaitsForAnUnresponsiveMember(t *testing.T) {
	w := newWorld()
	w.do(t, "start a b c")
	w.converge([]string{"a", "b"})
	w.find("a", "b", api.PeerUnresponsive)
	for _, step := range []struct {
		command string
		members int
	}{{"ready c", 0}, {"meet a c", 2}, {"wait 89s", 2}} {
		w.do(t, step.command)
		if got := w.views["c"].current(); len(got.Members) != step.members {
			t.Fatalf("after %q, the epoch is %s", step.command, describe(got))
		}
	}
	w.do(t, "wait 1s")
	if _, joined := find(w.views["c"].current().Members, "c"); !joined {
		t.Error("the wait has no end")
	}
}

func memberCount(want int) func(*Cluster) bool {
	return func(c *Cluster) bool { e := c.Epochs(); return len(e) > 0 && len(e[0].Members) == want }
}

func TestAMemberStaysUntilItsHeartbeatsEnd(t *testing.T) {
	n := newNetwork(t)
	n.pace = brisk
	var off atomic.Bool
	a := n.start("a", func(o *Options) {
		o.Heartbeats = func() map[netip.Addr]steering.Heartbeat {
			return map[netip.Addr]steering.Heartbeat{self("b").Address: {Serving: !off.Load()}}
		}
	})
	n.start("b")
	n.eventually("heartbeats", func(c *Cluster) bool { return memberCount(2)(c) && c.peer("b").watched }, "a")
	n.kill("b")
	n.eventually("the end of gossip", func(c *Cluster) bool { return c.peer("b").state == api.PeerUnresponsive }, "a")
	if !memberCount(2)(a.Cluster) {
		t.Fatalf("the epochs are %s", lines(a.Epochs()))
	}
	off.Store(true)
	n.eventually("the removal", memberCount(1), "a")
}

// The node a has no seeds, and b never finds it dead, so b does not dial it either.
func TestANewProcessKnowsItsPeersBeforeAnyGossip(t *testing.T) {
	n := newNetwork(t)
	n.pace.pushPull = time.Hour
	a := n.start("a", func(o *Options) { o.StateFile = filepath.Join(n.dir, "state") })
	for _, node := range []*node{a, n.start("b")} {
		if err := node.Publish(gossip.PeerAddress.Name, []byte("1"), false); err != nil {
			t.Fatal(err)
		}
	}
	knowsBoth := func(c *Cluster) bool { return len(c.Records(gossip.PeerAddress.Name)) == 2 && c.peer("b").alive() }
	n.eventually("both records", knowsBoth, "a")
	n.eventually("the end of the start", (*Cluster).Synced, "a") // a node that stops earlier may have no state to save
	n.kill("a")

	o := a.options
	o.Reaches = func(netip.AddrPort) bool { return false }
	next, err := open(o, calm, nil)
	if err != nil {
		t.Fatal(err)
	}
	if !knowsBoth(next) {
		t.Errorf("the new process has the peers %v and the records %v", next.Peers(), next.Records(gossip.PeerAddress.Name))
	}
	if got := next.UnawarePeers(t.Context()); !slices.Equal(got, []string{"b"}) {
		t.Errorf("%v do not see the new process, want b", got)
	}
	if err := next.Close(); err != nil {
		t.Fatal(err)
	}

	if err := os.Remove(o.StateFile); err != nil { // a reboot
		t.Fatal(err)
	}
	n.start("a", func(o *Options) { o.Join, o.Bind = nil, a.Address() })
	n.eventually("the return", func(c *Cluster) bool {
		return c.peer("b").alive() && len(c.UnawarePeers(t.Context())) == 0
	}, "a")
}

func TestGossipIsMarkedAsNetworkControl(t *testing.T) {
	sockets, _, err := listen(netip.MustParseAddrPort(porttest.Address(t)))
	if err != nil {
		t.Fatal(err)
	}
	defer sockets.Shutdown()
	dialled, err := sockets.DialTimeout(sockets.tcp.Addr().String(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted := <-sockets.streams
	defer accepted.Close()
	for name, conn := range map[string]any{"UDP": sockets.udp, "dialled": dialled, "accepted": accepted} {
		raw, _ := conn.(syscall.Conn).SyscallConn()
		class := 0
		_ = raw.Control(func(fd uintptr) { class, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_TOS) })
		if class&^3 != 0xc0 {
			t.Errorf("the %s socket has the class %#x", name, class)
		}
	}
}
