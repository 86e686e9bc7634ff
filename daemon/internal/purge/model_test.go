package purge

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// node is a real Purger whose gossip advances only when the test says so.
type node struct {
	gossiptest.Member
	*Purger
	name   string
	dir    string
	all    *[]*node
	side   int             // nodes with the same number reach each other
	purged map[string]bool // tags; "": all responses
}

func (n *node) start() {
	n.Clear()
	n.Purger, _ = New(Options{Node: n.name, Cluster: n, Workers: n, DataDir: datadir.Dir{Path: n.dir}, Log: slog.New(slog.DiscardHandler),
		Await: func(context.Context, func() ([]api.NodeResult, bool)) []api.NodeResult { return nil }})
}

func (n *node) PurgeCache(_ context.Context, c api.CachePurge) error {
	n.purged[c.Tag] = true
	return nil
}

func (n *node) Roster() []api.Peer { return nil }

func (n *node) step() {
	for _, o := range *n.all {
		if o.side == n.side {
			n.Fetch(o.name)
		}
	}
	n.executePurges(context.Background())
}

func startNodes(dir string, names ...string) []*node {
	var all []*node
	byName := map[string]*node{}
	network := &gossiptest.Network{Manual: true, Alive: func(a, b string) bool { return byName[a].side == byName[b].side }}
	for _, name := range names {
		n := &node{name: name, dir: filepath.Join(dir, name), all: &all, purged: map[string]bool{}}
		n.Member, byName[name] = network.Member(name), n
		all = append(all, n)
		n.start()
	}
	return all
}

func settle(all []*node, rounds int) {
	for range rounds {
		for _, n := range all {
			n.step()
		}
	}
}

func TestAPurgeThatOneDiskHasReachesAllNodes(t *testing.T) {
	base, runs := testenv.MemoryDir(t), 0
	rapid.Check(t, func(t *rapid.T) {
		runs++
		all, purges := startNodes(filepath.Join(base, fmt.Sprint(runs)), "a", "b", "c"), 0
		pick := func(t *rapid.T) *node { return all[rapid.IntRange(0, 2).Draw(t, "node")] }
		images := map[*node]struct {
			file   []byte
			purged map[string]bool
		}{}
		t.Repeat(map[string]func(*rapid.T){
			"purge": func(t *rapid.T) {
				purges++
				if _, err := pick(t).Purge(context.Background(), api.CachePurge{Tag: fmt.Sprint(purges)}); err != nil {
					t.Fatal(err)
				}
			},
			"step":      func(t *rapid.T) { pick(t).step() },
			"partition": func(t *rapid.T) { pick(t).side = rapid.IntRange(0, 1).Draw(t, "side") },
			"restart":   func(t *rapid.T) { pick(t).start() },
			"take an image": func(t *rapid.T) {
				n := pick(t)
				image := images[n]
				image.file, _ = os.ReadFile(filepath.Join(n.dir, purgesFile))
				image.purged = maps.Clone(n.purged)
				images[n] = image
			},
			"use the image or reinstall": func(t *rapid.T) {
				n := pick(t)
				os.Remove(filepath.Join(n.dir, purgesFile))
				if images[n].file != nil {
					os.WriteFile(filepath.Join(n.dir, purgesFile), images[n].file, 0o600)
				}
				clear(n.purged)
				maps.Copy(n.purged, images[n].purged)
				n.start()
			},
		})
		want := map[string]bool{}
		for _, n := range all {
			n.side = 0
			maps.Copy(want, n.purged)
		}
		settle(all, 5)
		for _, n := range all {
			for tag := range want {
				if !n.purged[tag] || n.purged[""] || n.Body(n.name, relayTopic.Name) != nil {
					t.Fatalf("%s has purged %v of %v, and relays %s", n.name, n.purged, want, n.Body(n.name, relayTopic.Name))
				}
			}
		}
	})
}

func TestTheHistoryIsBoundedAndANodeThatMissedItRemovesAllResponses(t *testing.T) {
	all := startNodes(testenv.MemoryDir(t), "a", "b")
	a, b := all[0], all[1]
	for i := range maxLogs + 20 {
		l := purgeLog{ID: fmt.Sprint("log-", i), Time: int64(i)}
		l.add(api.CachePurge{Tag: fmt.Sprint(i, strings.Repeat("x", 500))})
		a.history.record(l, 1)
	}
	settle(all, 10)
	for _, n := range all {
		size := 0
		for _, l := range n.history {
			for _, p := range l.Purges {
				size += sizeOf(p)
			}
		}
		if len(n.history) != maxLogs || size > maxHistoryBytes {
			t.Errorf("%s has %d logs with %d bytes", n.name, len(n.history), size)
		}
	}
	if !b.purged[""] {
		t.Errorf("the node has executed %d purges, but none of all responses", len(b.purged))
	}
}

// gossiping lets the other nodes take a step whenever this one publishes its report.
type gossiping struct{ *node }

func (g gossiping) Publish(part string, body []byte, lazy bool) error {
	err := g.node.Publish(part, body, lazy)
	for _, o := range *g.all {
		if o != g.node && part == reportTopic.Name {
			o.step()
			g.Fetch(o.name)
		}
	}
	return err
}

func TestAStartingNodeWaitsForTheRelayOfAMissedPurge(t *testing.T) {
	all := startNodes(t.TempDir(), "a", "b")
	author, away := all[0], all[1]
	away.side = 1
	if _, err := author.Purge(t.Context(), api.CachePurge{Tag: "missed"}); err != nil {
		t.Fatal(err)
	}
	author.start() // it no longer publishes its log
	author.step()
	away.side, away.opts.Cluster = 0, gossiping{away}
	away.Fetch(author.name)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	away.CatchUp(ctx)
	if !away.purged["missed"] || ctx.Err() != nil {
		t.Errorf("the node has purged %v, and its wait ended with %v", away.purged, ctx.Err())
	}
}
