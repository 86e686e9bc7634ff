package node

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestClusterProblemsHaveAFix(t *testing.T) {
	self := api.Peer{Member: steering.Member{Name: "edge-1"}, Self: true, State: api.PeerAlive}
	for _, c := range []struct {
		name  string
		join  []string
		peers []api.Peer
		want  int
	}{
		{"all are here", []string{"10.0.0.12:7946"}, []api.Peer{self, {Member: steering.Member{Name: "edge-2"}, State: api.PeerAlive}}, 0},
		{"one is dead", []string{"10.0.0.12:7946"},
			[]api.Peer{self, {Member: steering.Member{Name: "edge-2"}, State: api.PeerAlive},
				{Member: steering.Member{Name: "edge-3"}, State: api.PeerDead}}, 1},
		{"no seed answers", []string{"10.0.0.12:7946"}, []api.Peer{self}, 1},
		{"the only seed is this node", []string{"10.0.0.11:7946"}, []api.Peer{self}, 0},
		{"there is no seed", nil, []api.Peer{self}, 0},
		{"the other members have left", []string{"10.0.0.12:7946"},
			[]api.Peer{self, {Member: steering.Member{Name: "edge-2"}, State: api.PeerLeft}}, 0},
	} {
		s := &Snapshot{Clustered: true, Peers: c.peers, Config: &config.Config{Cluster: &config.ClusterSettings{
			Bind: netip.MustParseAddrPort("10.0.0.11:7946"), Join: c.join}}}
		if got := clusterProblems(s); len(got) != c.want {
			t.Errorf("%s: %+v, want %d", c.name, got, c.want)
		}
	}
}

func TestTheStatusHasTheFirstNotesOfTheFastPath(t *testing.T) {
	n := &Node{booted: &config.Config{}}
	s := &Snapshot{Config: n.booted, Fastpath: Fastpath{Notes: strings.Fields("a b c d e f g")}}
	if got := strings.Join(n.notes(plan.Desired{}, s), ","); got != "a,b,c,d,e,the fast path has 2 more notes" {
		t.Errorf("the notes are %q", got)
	}
}
