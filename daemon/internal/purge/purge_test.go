package purge

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
)

func TestThePurgeLogIsBoundedAndLeavesNoPurgeOut(t *testing.T) {
	for name, text := range map[string]string{"by number": "x", "by size": strings.Repeat("x", maxPurgeBytes/100)} {
		l := purgeLog{ID: "a"}
		var seen purgeMark // the position of a node that executes every 50th state of the log
		for i := range 3 * maxPurges {
			mark := l.add(api.CachePurge{Tag: fmt.Sprint(text, i)})
			if mark.Number != uint64(i+1) || len(l.Purges) > maxPurges || len(l.Purges)*len(text) > maxPurgeBytes {
				t.Fatalf("%s: purge %d has the number %d, and the log has %d purges", name, i+1, mark.Number, len(l.Purges))
			}
			if i%50 != 0 {
				continue
			}
			missing := l.after(seen)
			if first := missing[0]; !first.All && first.Tag != fmt.Sprint(text, seen.Number) {
				t.Fatalf("%s: after purge %d comes %q", name, seen.Number, first.Tag[len(text):])
			}
			seen = mark
		}
		if missing := l.after(seen); len(missing) == 0 || l.after(purgeMark{"a", l.last()}) != nil {
			t.Errorf("%s: %d purges are missing after %d of %d", name, len(missing), seen.Number, l.last())
		}
		if missing := l.after(purgeMark{"b", l.last()}); len(missing) != 1 || !missing[0].All {
			t.Errorf("%s: a node that has executed another log misses %d purges, want all responses removed", name, len(missing))
		}
	}
}

func TestThePurgeLogKeepsItsLastPurgeWhateverTheSize(t *testing.T) {
	var l purgeLog
	l.add(api.CachePurge{Tag: "small"})
	l.add(api.CachePurge{Tag: strings.Repeat("x", maxPurgeBytes)})
	if len(l.Purges) != 1 || l.Dropped != 1 {
		t.Errorf("the log has %d purges and has dropped %d, want 1 and 1", len(l.Purges), l.Dropped)
	}
}

func TestANodeExecutesThePurgesOfOtherNodesOnce(t *testing.T) {
	cluster := &node{Member: new(gossiptest.Network).Member("self")}
	cluster.Inject("self", logTopic.Name, []byte(`{"id": "a", "purges": [{"tag": "own"}]}`))
	cluster.Inject("peer", logTopic.Name, []byte(`{"id": "b", "purges": [{"tag": "first"}, {"tag": "second"}]}`))
	cluster.Inject("malformed", logTopic.Name, []byte(`{"id": 3, "purges": [{"tag": "malformed"}]}`))
	var tags purgedTags
	p, _ := New(Options{Node: "self", Cluster: cluster, Workers: &tags, DataDir: datadir.Dir{Path: t.TempDir()}})
	p.executePurges(t.Context())
	p.executePurges(t.Context())
	if got := strings.Join(tags, " "); got != "first second" {
		t.Errorf("the workers purged %q, want the two tags of the peer", got)
	}
}

func TestAnUpgradeCancelsNoPurge(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	p, _ := New(Options{Workers: cancellable{}, DataDir: datadir.Dir{Path: t.TempDir()}})
	if _, err := p.Purge(ctx, api.CachePurge{All: true}); err != nil {
		t.Errorf("the purge ended with %v", err)
	}
}

// cancellable are workers whose purge fails if its context has ended.
type cancellable struct{}

func (cancellable) PurgeCache(ctx context.Context, _ api.CachePurge) error { return ctx.Err() }

// purgedTags are workers that record the tags of their purges.
type purgedTags []string

func (p *purgedTags) PurgeCache(_ context.Context, c api.CachePurge) error {
	*p = append(*p, c.Tag)
	return nil
}
