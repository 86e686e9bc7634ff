package node

import (
	"encoding/json"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

var (
	web  = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 80, Protocol: terms.TCP}
	mail = steering.VIP{Addr: netip.MustParseAddr("192.0.2.11"), Port: 25, Protocol: terms.TCP}
)

func TestServedVIPsArePublished(t *testing.T) {
	text, err := json.Marshal([]steering.VIP{web, mail})
	var back []steering.VIP
	if err == nil {
		err = json.Unmarshal(text, &back)
	}
	if err != nil || !slices.Equal(back, []steering.VIP{web, mail}) {
		t.Errorf("%s came back as %v: %v", text, back, err)
	}
}

func TestPeersHaveTimeToAddAVIP(t *testing.T) {
	now := time.Now()
	n := &Node{opts: Options{Now: func() time.Time { return now }}, spread: vipSpread{known: map[steering.VIP]bool{web: true}}}
	localOnly := func() []steering.VIP {
		s := steering.Steering{VIPs: []steering.VIP{web, mail}}
		n.spread.added.expire(now)
		n.spread.note(n.opts.Now(), s.VIPs, nil)
		peer := api.Peer{Member: steering.Member{Name: "b"}, State: api.PeerAlive, Listed: true}
		plan.MarkVIPs(plan.Observed{
			Peers: []api.Peer{peer}, Served: map[string][]steering.VIP{"b": {}}, AddedVIPs: n.spread.added.list(),
		}, nil, &s)
		return s.LocalOnly
	}
	if got := localOnly(); !slices.Equal(got, []steering.VIP{web}) {
		t.Errorf("at once, the local-only VIPs are %v, want only the old one", got)
	}
	now = now.Add(spreadTime + tick)
	if got := localOnly(); len(got) != 2 {
		t.Errorf("later, the local-only VIPs are %v, want both", got)
	}
}

func TestAVIPThatAPeerServesIsNotNew(t *testing.T) {
	n := &Node{opts: Options{Now: time.Now}}
	served := map[string][]steering.VIP{"b": {web}, "c": {}}
	n.spread.note(n.opts.Now(), nil, served)
	n.spread.note(n.opts.Now(), []steering.VIP{web, mail}, served)
	if got := n.spread.added.list(); !slices.Equal(got, []steering.VIP{mail}) {
		t.Errorf("the new VIPs are %v, want only %v", got, mail)
	}
}

func TestOnlyMembersPublishThatTheyServeNothing(t *testing.T) {
	c := newFakeCluster(&diary{})
	n := &Node{opts: Options{Cluster: c}}
	for member, want := range map[string]string{"a": "[]", "b": ""} {
		n.publishVIPs(plan.Desired{
			Steering: steering.Steering{Self: "a", Epochs: []steering.Epoch{{Members: []steering.Member{{Name: member}}}}},
		})
		if got := string(c.Body("edge-1", vipsTopic.Name)); got != want {
			t.Errorf("with the member %s, node a publishes %q, want %q", member, got, want)
		}
	}
}
