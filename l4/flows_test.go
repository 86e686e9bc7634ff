package l4_test

import (
	"testing"

	"github.com/cirque-lb/lb/internal/steering"
)

func TestPublishedConnectionsNeedNoEpoch(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	for _, n := range s.nodes {
		n.member.Boot = n.datapath.Boot()
	}
	s.arriveAt(a)
	pinnedFlows := func(n *node, want int) []steering.PinnedFlow {
		t.Helper()
		found, err := n.datapath.PinnedFlows()
		if err != nil || len(found) != want {
			t.Fatalf("%s has the pinned flows %v, want %d: %v", n.member.Name, found, want, err)
		}
		return found
	}
	s.steer(s.only(a))
	old := []*conn{s.dial(vip4), s.dial(vip6)}
	pinnedFlows(a, 0)
	s.steer(s.only(a), s.only(b), s.only(a))
	pinnedFlows(a, 0)
	s.steer(s.only(b), s.only(a))
	s.dial(vip4)
	pinnedFlows(b, 0)
	for _, f := range pinnedFlows(a, 2) {
		if f.Epoch == 0 || !f.Client.IsValid() {
			t.Errorf("a pinned flow lacks its epoch or its client: %+v", f)
		}
	}
	s.publish()
	s.steer(s.only(b))
	for _, ingress := range s.nodes {
		s.arriveAt(ingress)
		for _, c := range old {
			c.echo()
		}
	}
	if f := pinnedFlows(a, 2)[0]; f.Epoch != 0 {
		t.Errorf("a pinned flow needs an epoch that no node has: %+v", f)
	}
}

// publish gives every node the pinned flows of all nodes. They apply with the next steer.
func (s *site) publish() {
	published := map[string][]uint64{}
	for _, n := range s.nodes {
		found, err := n.datapath.PinnedFlows()
		s.check(err)
		published[n.member.Name] = nil
		for _, f := range found {
			published[n.member.Name] = append(published[n.member.Name], f.Key)
		}
		n.steering.Published = published
	}
}
