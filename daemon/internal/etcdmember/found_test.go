package etcdmember

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestRecoverFailsWhileTheOtherVotersReportAQuorum(t *testing.T) {
	m := &Manager{saved: saved{Store: identity{ID: 1}, Member: 1}, peers: map[string]peer{}}
	m.noQuorum = errNotProbed // as behind a firewall that passes only gossip
	for i, name := range []string{"a", "b", "c"} {
		id := uint64(i + 1)
		m.saved.Roster.Members = append(m.saved.Roster.Members, member{ID: id, Node: name})
		m.peers[name] = peer{record: record{Store: m.saved.Store, Member: id, Running: true, Serving: name != "a"}, alive: true}
	}
	if err := m.mayRecover(); err == nil || !strings.Contains(err.Error(), "only this node is cut off") {
		t.Errorf("while b and c have a quorum: got %v", err)
	}
	m.peers["c"] = peer{record: m.peers["c"].record}
	if err := m.mayRecover(); err != nil {
		t.Errorf("after the death of c: got %v", err)
	}
}

func TestANodeFromAnotherClusterGivesUpItsOlderStore(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 1)
	a := s.nodes[0]
	s.try(a, func(ctx context.Context, c *clientv3.Client) error { return a.backUp(ctx, c, &upkeep{}) })
	backup := a.backups()[0]
	a.powerOff()
	s.keys, s.written = []cluster.Key{cluster.NewKey()}, 0
	b := s.add()
	must(t, b.Create(t.Context()))
	s.write(b)
	s.write(b)
	want := b.state().Store.ID
	a.start()
	s.await("both have one store", func() bool { return a.state().Store.ID == b.state().Store.ID })
	if got := b.state().Store.ID; got != want {
		t.Fatalf("the store %x of the newcomer has replaced %x", got, want)
	}
	if slices.Contains(a.backups(), backup) {
		t.Error("Recover could use a backup of the other cluster")
	}
	s.awaitVoters("ab")
	s.verify()
}

func TestTheStoreSurvivesANewKeyOnAllStoppedNodes(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 2)
	for _, h := range s.nodes {
		h.powerOff()
	}
	s.keys = []cluster.Key{cluster.NewKey()}
	for _, h := range s.nodes {
		h.start()
	}
	s.awaitVoters("ab")
	s.verify()
}

func TestAReturningNodeJoinsTheStoreOfItsReinstalledPeer(t *testing.T) {
	testenv.NeedThorough(t, "TestANodeFromAnotherClusterGivesUpItsOlderStore")
	s := newStore(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	b.powerOff()
	a.powerOff()
	must(t, os.RemoveAll(a.dataDir()))
	a.start()
	must(t, a.Create(t.Context()))
	s.written = 0
	s.write(a)
	s.write(a)
	want := a.state().Store.ID
	b.start()
	s.await("both have one store", func() bool { return a.state().Store.ID == b.state().Store.ID })
	if got := a.state().Store.ID; got != want {
		t.Fatalf("the store %x, which lacks a voter for good, has replaced %x", got, want)
	}
	s.awaitVoters("ab")
	s.verify()
}

func TestOfTwoStoresThatBeganInOneClusterTheOneInUseOrMoreNodesWin(t *testing.T) {
	stores := map[rune]identity{
		'o': {ID: 1, Origin: 1, Since: 1, Incarnation: 1}, // old
		'n': {ID: 2, Origin: 2, Since: 2, Incarnation: 1}, // new
		'f': {ID: 3, Origin: 3, Since: 4, Incarnation: 1}, // from another cluster
	}
	for _, c := range []struct {
		nodes  string // the store of each; a capital: it has reached a quorum
		voters map[rune]int
		want   string
	}{
		{"nno", map[rune]int{'n': 2, 'o': 3}, "nnn"},
		{"nno", map[rune]int{'n': 2, 'o': 1}, "nnn"},
		{"noo", map[rune]int{'n': 1, 'o': 3}, "ooo"},
		{"no", map[rune]int{'n': 1, 'o': 1}, "oo"},
		{"no", map[rune]int{'n': 1, 'o': 2}, "nn"},
		{"no", map[rune]int{'n': 2, 'o': 3}, "no"}, // until a voter returns, or a recovery
		{"NNO", map[rune]int{'n': 2, 'o': 1}, "nnn"},
		{"NNNoo", map[rune]int{'n': 3, 'o': 3}, "nnnnn"},
		{"NNNOO", map[rune]int{'n': 3, 'o': 2}, "ooooo"},
		{"NNNNOoo", map[rune]int{'n': 3, 'o': 3}, "ooooooo"},
		{"NNNOO", map[rune]int{'n': 3, 'o': 5}, "nnnnn"},
		{"ffn", map[rune]int{'f': 2, 'n': 2}, "nnn"},
	} {
		peers, members := map[string]peer{}, map[rune]uint64{}
		for i, letter := range c.nodes {
			kind := unicode.ToLower(letter)
			members[kind]++
			r := record{Store: stores[kind], Member: members[kind], Roster: roster{Version: 1}, Serving: kind != letter}
			for id := range uint64(c.voters[kind]) {
				r.Roster.Members = append(r.Roster.Members, member{ID: id + 1})
			}
			peers[fmt.Sprint(i)] = peer{record: r, alive: true}
		}
		for i, want := range c.want {
			own := peers[fmt.Sprint(i)]
			m := &Manager{
				opts: Options{Node: fmt.Sprint(i)}, peers: peers, saved: saved{Store: own.Store, Roster: own.Roster, Member: own.Member},
			}
			if own.Serving {
				m.hadQuorum = time.Now()
			}
			got := own.Store
			for _, p := range peers {
				got = m.choose(got, p.Store)
			}
			if got.ID != stores[want].ID || got.ID != own.Store.ID && got.Incarnation <= own.Store.Incarnation {
				t.Errorf("node %d of %s with the voters %v follows %+v, want %c", i, c.nodes, c.voters, got, want)
			}
		}
	}
}
