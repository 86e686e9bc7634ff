package acme

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func newGossip() *fakeCluster {
	g := &fakeCluster{dead: map[string]bool{}}
	g.network.Alive = func(_, member string) bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return !g.dead[member]
	}
	return g
}

// replicaIn returns a node that only exchanges records, in memory.
func replicaIn(g *fakeCluster, name string) *Manager {
	g.revive(name)
	return New(Options{Node: name, Dir: "/dev/null/none", Cluster: g.of(name), Log: slog.New(slog.DiscardHandler)})
}

func recordOf(domain int, rank uint64, pem string) Record {
	body, _ := json.Marshal(certificate{PEM: pemText(pem)})
	return Record{certificateKind + idOf(fmt.Sprint(domain)), rank, time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC), body}
}

func TestAllNodesGetTheNewestRecordsAfterAnyOrderOfEvents(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		g, newest := newGossip(), map[string]Record{}
		var nodes []*Manager
		for i := range 5 {
			nodes = append(nodes, replicaIn(g, fmt.Sprint(i)))
		}
		node := func(rt *rapid.T) *Manager { return nodes[rapid.IntRange(0, len(nodes)-1).Draw(rt, "node")] }
		rt.Repeat(map[string]func(*rapid.T){
			"write": func(rt *rapid.T) {
				r := recordOf(rapid.IntRange(0, 5).Draw(rt, "domain"), rapid.Uint64Range(1, 3).Draw(rt, "rank"),
					rapid.StringMatching("[ab]").Draw(rt, "pem"))
				node(rt).storage.accept([]Record{r})
				if r.compare(newest[r.Name]) > 0 {
					newest[r.Name] = r
				}
			},
			"exchange": func(rt *rapid.T) { node(rt).exchange(t.Context(), nil) },
			"cut":      func(rt *rapid.T) { g.kill(node(rt).opts.Node) },
			"heal":     func(rt *rapid.T) { g.revive(node(rt).opts.Node) },
		})
		for range len(nodes) {
			for _, n := range nodes {
				g.revive(n.opts.Node)
				n.exchange(t.Context(), nil)
			}
		}
		want := []Record{}
		for _, name := range sortedKeys(newest) {
			want = append(want, newest[name])
		}
		for _, n := range nodes {
			if got := n.storage.List(); !reflect.DeepEqual(got, want) {
				rt.Fatalf("node %s has %v, want %v", n.opts.Node, got, want)
			}
		}
	})
}

func TestNodesSendOnlyTheRecordsThatDiffer(t *testing.T) {
	t.Parallel()
	certificates := testenv.Amount(5000, 500)
	g := newGossip()
	old, fresh := replicaIn(g, "old"), replicaIn(g, "new")
	for i := range certificates {
		old.storage.accept([]Record{recordOf(i, 1, string(encodeKey(newKey())))})
	}
	exchange := func() (sent int64) {
		old.exchange(t.Context(), nil)
		fresh.exchange(t.Context(), nil)
		if old.storage.digests() != fresh.storage.digests() {
			t.Fatalf("the new node has %d of %d records", len(fresh.storage.List()), len(old.storage.List()))
		}
		return g.sent.Swap(0)
	}
	exchange()
	if sent := exchange(); sent != 0 {
		t.Errorf("%d bytes without a change", sent)
	}
	old.storage.accept([]Record{recordOf(7, 2, "renewed")})
	if sent := exchange(); sent > 10_000 {
		t.Errorf("%d bytes for one change", sent)
	}
}

func TestANewNodeOrdersNothingBeforeItHasTheRecords(t *testing.T) {
	g := newGossip()
	old, fresh := replicaIn(g, "old"), replicaIn(g, "new")
	old.storage.accept([]Record{recordOf(1, 1, "issued")})
	old.exchange(t.Context(), nil)
	g.handlers.Delete("old " + recordsTopic)
	fresh.replicas.started = time.Now().Add(time.Hour) // membersTimeout does not end
	if err := fresh.replicas.exchange(t.Context()); err == nil || fresh.replicas.membersKnown() {
		t.Fatalf("after the error %v, the node may order: %t", err, fresh.replicas.membersKnown())
	}
	old.opts.Cluster.Handle(recordsTopic, old.replicas.replyRecords)
	clear(fresh.replicas.failed)
	if err := fresh.replicas.exchange(t.Context()); err != nil || !fresh.replicas.membersKnown() {
		t.Errorf("after the error %v, the node may order: %t", err, fresh.replicas.membersKnown())
	}
}

func TestAPeerThatLostItsRecordsDoesNotStandForOthersWithItsDigest(t *testing.T) {
	g := newGossip()
	for _, name := range []string{"kept", "lost"} {
		n := replicaIn(g, name)
		n.storage.accept([]Record{recordOf(1, 1, "issued")})
		n.exchange(t.Context(), nil)
	}
	replicaIn(g, "lost") // it has not published its empty state yet
	fresh := replicaIn(g, "new")
	g.kill("kept")
	fresh.exchange(t.Context(), nil)
	g.revive("kept")
	fresh.exchange(t.Context(), nil)
	if len(fresh.storage.List()) != 1 {
		t.Errorf("the new node has no record; it may order: %t", fresh.replicas.membersKnown())
	}
}
