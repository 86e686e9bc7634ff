package quorum

import (
	"context"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/cluster"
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
