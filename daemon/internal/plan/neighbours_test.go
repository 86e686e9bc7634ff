package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// lanOf returns the state of a node in a cluster of four that all reply for 100 VIPs.
func lanOf(self string) Observed {
	f := Observed{Config: &config.Config{}, Clustered: true, Neighbours: map[string]Neighbour{}}
	f.Config.Node.Name = self
	f.Config.Announce.L2 = &config.L2Settings{Interfaces: []string{"eth0"}}
	for i := range 100 {
		bind := netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), 80)
		f.Config.Listeners = append(f.Config.Listeners, &config.Listener{Bind: bind})
	}
	members := []steering.Member{}
	for i := range 4 {
		name := fmt.Sprintf("edge-%d", i+1)
		members = append(members, steering.Member{Name: name, Weight: 2})
		f.Peers = append(f.Peers, api.Peer{Member: steering.Member{Name: name}, Self: name == self, State: api.PeerAlive})
		f.Neighbours[name] = Neighbour{MACs: []string{"02:00:00:00:00:0" + fmt.Sprint(i+1)}, VIPs: VIPAddresses(f)}
	}
	f.Epochs = []steering.Epoch{{Counter: 1, Members: members}}
	return f
}

func owners(f Observed) map[netip.Addr]string {
	all := map[netip.Addr]string{}
	for _, vip := range VIPAddresses(f) {
		all[vip] = replyingNode(f, vip)
	}
	return all
}

func TestEachVIPIsAssignedToOneNode(t *testing.T) {
	times := map[netip.Addr]int{}
	for i := range 4 {
		a := assignment(lanOf(fmt.Sprintf("edge-%d", i+1)))
		if len(a.VIPs) < 10 || len(a.Peers) != 3 {
			t.Errorf("edge-%d gets %d of 100 VIPs, and knows %v", i+1, len(a.VIPs), a.Peers)
		}
		for _, vip := range a.VIPs {
			times[vip]++
		}
	}
	for vip, n := range times {
		if n != 1 {
			t.Errorf("%d nodes reply for %s", n, vip)
		}
	}
	if len(times) != 100 {
		t.Errorf("nodes reply for %d of 100 VIPs", len(times))
	}
}

func TestANodeThatLeavesMovesOnlyItsOwnVIPs(t *testing.T) {
	before := owners(lanOf("edge-1"))
	for name, leave := range map[string]func(*Observed){
		"a drained node":              func(f *Observed) { f.Epochs[0].Members[1].Weight = 0 },
		"a node without workers":      func(f *Observed) { f.Epochs[0].Members[1].Weight = 0 },
		"a node that does not answer": func(f *Observed) { f.Peers[1].State = api.PeerDead },
		"a node with outdated rows":   func(f *Observed) { f.Peers[1].State, f.Stale = api.PeerUnresponsive, []string{"edge-2"} },
		"a node that is no member":    func(f *Observed) { f.Epochs[0].Members[1].Name = "edge-9" },
		"a node without a link":       func(f *Observed) { f.Neighbours["edge-2"] = Neighbour{} },
	} {
		f := lanOf("edge-1")
		leave(&f)
		for vip, owner := range owners(f) {
			if owner == "" || owner == "edge-2" || before[vip] != "edge-2" && owner != before[vip] {
				t.Errorf("%s: %s moved from %s to %q", name, vip, before[vip], owner)
			}
		}
	}
}

func TestANodeWithoutASupervisorKeepsItsVIPs(t *testing.T) {
	f := lanOf("edge-1")
	before := owners(f)
	f.Peers[1].State = api.PeerUnresponsive
	if !maps.Equal(owners(f), before) {
		t.Error("VIPs have moved")
	}
}

func TestAVIPKeepsItsNodeWhileAllNodesDrain(t *testing.T) {
	before, f := owners(lanOf("edge-1")), lanOf("edge-1")
	for i := range f.Epochs[0].Members {
		f.Epochs[0].Members[i].Weight = 0
	}
	for vip, owner := range owners(f) {
		if owner != before[vip] {
			t.Errorf("%s moved from %s to %q", vip, before[vip], owner)
		}
	}
}

func TestOnlyTheVIPsOfPeersAreInherited(t *testing.T) {
	f := lanOf("edge-1")
	vip := assignment(f).VIPs[0]
	for _, c := range []struct {
		claim     steering.Claim
		inherited int
	}{
		{steering.Claim{VIP: vip, State: steering.ClaimReplying}, 1},
		{steering.Claim{VIP: vip, State: steering.ClaimReplying, MAC: "02:00:00:00:00:99"}, 0},
		{steering.Claim{VIP: vip, State: steering.ClaimConflict, MAC: "02:00:00:00:00:99"}, 0},
	} {
		f.Neighbours["edge-2"] = Neighbour{Claims: []steering.Claim{c.claim}}
		if got := assignment(f).Inherited; len(got) != c.inherited {
			t.Errorf("after %+v of a peer, inherited %v", c.claim, got)
		}
	}
}

func TestWithoutAnnounceANodeRepliesForNoVIP(t *testing.T) {
	f := lanOf("edge-1")
	f.Config.Announce.L2 = nil
	if a := assignment(f); len(a.VIPs) != 0 {
		t.Errorf("the node replies for %v", a.VIPs)
	}
	f = lanOf("edge-1")
	f.Clustered = false
	if a := assignment(f); len(a.VIPs) != 100 {
		t.Errorf("a standalone node replies for %d of 100 VIPs", len(a.VIPs))
	}
}

func TestANodeWithAFailedLinkRepliesLast(t *testing.T) {
	vips := []netip.Addr{web.Addr}
	f := Observed{Epochs: []steering.Epoch{{Members: []steering.Member{{Name: "a", Weight: 1}, {Name: "b", Weight: 1}}}}}
	for failed, other := range map[string]string{"a": "b", "b": "a"} {
		f.Neighbours = map[string]Neighbour{failed: {VIPs: vips, Down: 1}, other: {VIPs: vips}}
		if got := replyingNode(f, web.Addr); got != other {
			t.Errorf("a link of %s failed, and %q replies", failed, got)
		}
		f.Neighbours[failed] = Neighbour{VIPs: vips, Unlinked: true}
		if got := replyingNode(f, web.Addr); got != other {
			t.Errorf("the gateway of %s is silent, and %q replies", failed, got)
		}
		delete(f.Neighbours, other)
		if got := replyingNode(f, web.Addr); got != failed {
			t.Errorf("only %s can reply, but %q does", failed, got)
		}
	}
}
