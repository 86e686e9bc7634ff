package handler

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/verdict"
)

func TestTheProblemsOfTheStoreNameTheirFix(t *testing.T) {
	oneDown := []api.StoreMember{{Node: "a", Alive: true}, {Node: "b"}, {Node: "c", Learner: true}}
	for _, c := range []struct {
		store    api.StoreStatus
		problems int
		want     string
	}{
		{api.StoreStatus{Quorum: true, Members: oneDown}, 0, "without its voters on b]"},
		{api.StoreStatus{Members: oneDown}, 1, "reconnect b; if they are lost for good, run `lbctl cluster recover`"},
		{api.StoreStatus{Members: oneDown[:1]}, 1, "open the TCP ports"},
		{api.StoreStatus{Quorum: true, Members: oneDown[:1], Missing: 2}, 1, "has 1 of 3 voters"},
		{api.StoreStatus{External: true}, 1, "cluster.store"},
		{api.StoreStatus{Quorum: true, Local: "the disk is full"}, 1, "the disk is full"},
	} {
		var s admin.Status
		addStore(&s, &c.store)
		if got := fmt.Sprint(s.Problems, s.Notes); len(s.Problems) != c.problems || !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s, want %d problems and %q", c.store, got, c.problems, c.want)
		}
	}
}

func TestAWitnessIsNeitherUnreadyNorOutOfSync(t *testing.T) {
	s := &node.Snapshot{Name: "w", Serving: true, ConfigStatuses: map[string]node.ConfigStatus{"w": {Witness: true}, "a": {Objects: "1"}}}
	asPeer := peerState(api.Peer{Member: steering.Member{Name: "w"}, State: api.PeerAlive}, s)
	if own, part := stateOf(s), differs(s.ConfigStatuses["w"], s.ConfigStatuses["a"], true); own != "witness" ||
		asPeer != own || part != "" {
		t.Errorf("it is %q, and %q for its peers, and differs in %q", own, asPeer, part)
	}
}

func TestAReplacedVoterIsOneProblemThatNamesTheRecovery(t *testing.T) {
	s := admin.Status{Nodes: []admin.Node{{Name: "a", State: "serving"}, {Name: "b", State: "withdrawn"}}}
	addStore(&s, &api.StoreStatus{Members: []api.StoreMember{{Node: "a", Alive: true}, {Node: "b"}}, Local: "it has lost its data"})
	if got := verdict.Fold(s.Problems); len(got) != 1 || !strings.Contains(got[0].Do, "run `lbctl cluster recover` on a;") {
		t.Errorf("got %+v", got)
	}
}
