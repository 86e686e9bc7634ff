package ban

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// cluster has real controllers whose gossip and clock advance only when the test says so.
type cluster struct {
	nodes  []*node
	now    time.Time
	shares shares
	dir    string
}

type node struct {
	gossiptest.Member
	*Controller
	cluster *cluster
	name    string
	dir     datadir.Dir
	side    int // nodes with the same number reach each other
}

func newCluster(t *testing.T, size int, most shares) *cluster {
	c, byName := &cluster{now: time.Unix(1e9, 0), shares: most, dir: testenv.MemoryDir(t)}, map[string]*node{}
	network := &gossiptest.Network{Manual: true, Alive: func(a, b string) bool { return byName[a].side == byName[b].side }}
	for i := range size {
		name := fmt.Sprint("edge-", i)
		n := &node{Member: network.Member(name), cluster: c, name: name, dir: datadir.Dir{Path: filepath.Join(c.dir, name)}}
		byName[name], c.nodes = n, append(c.nodes, n)
		n.start()
	}
	return c
}

// start replaces the process of the node.
func (n *node) start() {
	n.Clear()
	n.Controller, _ = New(Options{Node: n.name, Cluster: n, DataDir: n.dir, Log: slog.New(slog.DiscardHandler),
		Now: func() time.Time { return n.cluster.now }, Changed: func() {}})
	n.shares = n.cluster.shares
	n.SetRules(oneRule())
}

func (n *node) Roster() (all []api.Peer) {
	for _, o := range n.cluster.nodes {
		p := api.Peer{State: api.PeerDead, Self: o == n}
		p.Name = o.name
		if o.side == n.side {
			p.State = api.PeerAlive
		}
		all = append(all, p)
	}
	return all
}

func (n *node) receiveFrom(o *node) {
	if o != n && o.side == n.side {
		n.Fetch(o.name)
	}
}

// gossip lets time pass, and all records arrive each two seconds.
func (c *cluster) gossip(d time.Duration) {
	for end := c.now.Add(d); c.now.Before(end); {
		c.now = c.now.Add(2 * time.Second)
		for _, n := range c.nodes {
			for _, o := range c.nodes {
				n.receiveFrom(o)
			}
			n.exchange()
		}
	}
}

func network(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, byte(i >> 8), byte(i)}), 32)
}

func (n *node) networks() (all []netip.Prefix) {
	for _, b := range n.State().Bans {
		all = append(all, b.Network)
	}
	return all
}

// simulate runs random commands, partitions and restarts, and returns how the nodes differ from the model in the end.
// The model: a command never has an effect after another one has replaced it. Of the commands that none has replaced,
// one is in force on all nodes, so a network whose last commands agree has that result.
func simulate(t *testing.T, seed uint64, plant func(*node)) error {
	r := rand.New(rand.NewPCG(seed, 0))
	c := newCluster(t, 4, defaultShares)
	defer os.RemoveAll(c.dir) // the files of all seeds would not fit
	last := map[entry]bool{}  // true: no command has replaced it
	run := func(n *node, command func()) {
		before := maps.Clone(n.table)
		command()
		plant(n)
		for k, e := range n.table {
			if old := before[k]; e != old {
				last[e] = true
				delete(last, old)
			}
		}
		n.save()
	}
	for range 60 {
		n, p := c.nodes[r.IntN(len(c.nodes))], network(r.IntN(3))
		lasts := time.Duration(1+r.IntN(20)) * []time.Duration{time.Second, time.Minute}[r.IntN(2)]
		switch r.IntN(12) {
		case 0, 1:
			run(n, func() { n.Add(p, c.now.Add(lasts), "", "root") })
		case 2:
			run(n, func() { n.Remove(p) })
		case 3:
			run(n, func() { n.punish(p, lasts) })
		case 4:
			n.side = r.IntN(2)
		case 5:
			n.save()
			n.start()
		case 6:
			c.now = c.now.Add(time.Duration(r.IntN(40)) * time.Second)
		case 7:
			c.gossip(2 * time.Second)
		default:
			n.receiveFrom(c.nodes[r.IntN(len(c.nodes))])
			n.exchange()
		}
	}
	for _, n := range c.nodes {
		n.side = 0
	}
	c.gossip(recentTime + tableEvery)
	return c.check(last)
}

func (c *cluster) check(last map[entry]bool) error {
	now, bans := c.now.UnixMilli(), c.nodes[0].State().Bans
	for _, n := range c.nodes {
		if !slices.Equal(n.State().Bans, bans) {
			return fmt.Errorf("%s has %v, but edge-0 has %v", n.name, n.State().Bans, bans)
		}
		if publishes := n.Body(n.name, gossip.Bans.Record(0)) != nil; publishes != (n.name < "edge-2" && len(n.table) > 0) {
			return fmt.Errorf("%s publishes its table: %v", n.name, publishes)
		}
	}
	mayBan, mayPermit := map[key]bool{}, map[key]bool{}
	for e := range last {
		if e.Until > now {
			mayBan[e.key] = true
		} else if e.Kept > now {
			mayPermit[e.key] = true
		}
	}
	for k, e := range c.nodes[0].table {
		if e.Until > now && !last[e] {
			return fmt.Errorf("the ban of %s has returned after another command replaced it", k.Network)
		}
	}
	for k := range mayBan {
		if !mayPermit[k] && c.nodes[0].table[k].Until <= now {
			return fmt.Errorf("the ban of %s is lost", k.Network)
		}
	}
	return nil
}

func TestAllNodesAgreeWithTheModelAfterAnyOrderOfEvents(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for seed := range uint64(testenv.Amount(1000, 25)) {
		if err := simulate(t, seed, func(*node) {}); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestTheModelFindsANodeThatForgetsItsRemovals(t *testing.T) {
	t.Parallel()
	forget := func(n *node) {
		for k, e := range n.table {
			if e.Until == 0 {
				e.Kept = min(e.Kept, n.cluster.now.Add(time.Second).UnixMilli())
				n.table[k] = e
			}
		}
	}
	for seed := range uint64(200) {
		if err := simulate(t, seed, forget); err != nil {
			t.Logf("seed %d: %v", seed, err)
			return
		}
	}
	t.Error("no run has found the fault")
}

func TestFullTablesAgreeAndRulesDisplaceNoBanOfAnOperator(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, shares{2, 5, 1})
	for i, n := range c.nodes {
		n.side = i
		if _, err := n.Add(network(i), c.now.Add(time.Duration(i+2)*time.Minute), "", "root"); err != nil {
			t.Fatal(err)
		}
		for j := range 20 {
			n.punish(network(100+3*j+i), time.Hour+time.Duration(3*j+i)*time.Second)
		}
	}
	for _, n := range c.nodes {
		n.side = 0
	}
	c.gossip(tableEvery)
	want := []netip.Prefix{network(1), network(2), network(155), network(156), network(157), network(158), network(159)}
	for _, n := range c.nodes {
		if got := n.networks(); !slices.Equal(got, want) {
			t.Errorf("%s bans %v, want %v", n.name, got, want)
		}
	}
	if _, err := c.nodes[0].Add(network(9), c.now.Add(time.Hour), "", "root"); !errors.Is(err, ErrFull) {
		t.Errorf("a ban above the share: %v", err)
	}
	if _, err := c.nodes[0].Add(network(1), c.now.Add(time.Hour), "", "root"); err != nil {
		t.Errorf("a longer time for a ban in a full table: %v", err)
	}
}

func TestSingleAddressesLeaveRoomForTheBanOfTheirNetwork(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, shares{manual: 5})
	add := func(network string) error {
		_, err := c.nodes[0].Add(netip.MustParsePrefix(network), c.now.Add(time.Hour), "", "root")
		return err
	}
	for i := range 6 {
		if err := add(fmt.Sprintf("2001:db8::%d/128", i)); errors.Is(err, ErrFull) != (i >= 4) {
			t.Errorf("address %d: %v", i, err)
		}
	}
	if err := add("2001:db8::/64"); err != nil {
		t.Error(err)
	}
}

func TestTheLargestTableFitsIntoItsTopic(t *testing.T) {
	t.Parallel()
	text := func(n int) string {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(' ' + rand.N(95))
		}
		return string(b)
	}
	var all []entry
	for k, n := range defaultShares {
		for range n {
			e := entry{
				key: key{netip.PrefixFrom(netip.AddrFrom16([16]byte([]byte(text(16)))), 64).Masked(), kind(k)}, Kept: 1e12 +
					rand.Int64N(1e9), By: "logins", Node: "edge-1",
			}
			e.Until = e.Kept
			if e.Kind == manual {
				e.Reason, e.By = text(api.MaxBanReason), text(maxBy)
			}
			all = append(all, e)
		}
	}
	if err := tableTopic.Publish(new(gossiptest.Network).Member("edge-1"), all); err != nil {
		t.Error(err)
	}
}

func TestABanIsInForceAlthoughItCannotBeSaved(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, defaultShares)
	n := c.nodes[0]
	if err := os.WriteFile(n.dir.Path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Add(network(1), c.now.Add(time.Hour), "", "root"); err != nil || len(n.networks()) != 1 || len(n.Problems()) != 1 {
		t.Fatalf("%v, with the bans %v and the problems %v", err, n.networks(), n.Problems())
	}
	os.Remove(n.dir.Path)
	n.save()
	if n.Problems() != nil {
		t.Error(n.Problems())
	}
}

func TestANodeWhoseClockIsAheadDoesNotConfirmABan(t *testing.T) {
	t.Parallel()
	here, there := newCluster(t, 1, defaultShares), newCluster(t, 1, defaultShares)
	there.now = there.now.Add(time.Hour)
	change, _ := here.nodes[0].Add(network(1), here.now.Add(time.Minute), "", "root")
	if err := there.nodes[0].Accept(change); err == nil {
		t.Error("it has confirmed a ban that it does not enforce")
	}
}
