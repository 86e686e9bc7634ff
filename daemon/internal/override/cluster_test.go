package override

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var first, second = terms.BackendID{Pool: "app", Address: "10.0.0.1:80"}, terms.BackendID{Pool: "app", Address: "10.0.0.2:80"}

// cluster has real controllers whose gossip and goroutines advance only when the test says so.
type cluster struct {
	t     failer
	nodes []*node
	files bool // each node has its own objects
}

type failer interface {
	Helper()
	Fatalf(string, ...any)
}

type node struct {
	gossiptest.Member
	*Controller
	cluster *cluster
	name    string
	store   datadir.Dir
	config  *config.Config
	side    int // nodes with the same number reach each other
	busy    map[terms.BackendID]int
	now     time.Time
}

func newCluster(t failer, dir string, names ...string) *cluster {
	c := &cluster{t: t}
	byName := map[string]*node{}
	network := &gossiptest.Network{Manual: true, Alive: func(a, b string) bool { return byName[a].side == byName[b].side }}
	for _, name := range names {
		n := &node{
			cluster: c, name: name, store: datadir.Dir{Path: filepath.Join(dir, name)}, config: listing(first, second),
			now: time.Unix(1e9, 0),
		}
		n.Member, byName[name] = network.Member(name), n
		c.nodes = append(c.nodes, n)
		n.start()
	}
	return c
}

func listing(ids ...terms.BackendID) *config.Config {
	var addresses []string
	for _, id := range ids {
		addresses = append(addresses, fmt.Sprintf("%q", id.Address))
	}
	c, err := config.Parse([]byte(`pools: { app: { backends: ["10.0.9.9:80", `+strings.Join(addresses, ", ")+`] } }`), config.Options{})
	if err != nil {
		panic(err)
	}
	return c
}

// start replaces the process of the node.
func (n *node) start() {
	n.Clear()
	var warning string
	n.Controller, warning = New(Options{
		Node: n.name, Cluster: n, DataDir: n.store, Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return n.now },
		Count: func(context.Context) (Counts, error) { return Counts{Busy: n.busy}, nil }, Event: func(terms.Event) {}, Changed: func() {},
	})
	if warning != "" {
		n.cluster.t.Fatalf("%s", warning)
	}
	n.Configure(Known{Config: n.config}, !n.cluster.files)
}

func (n *node) reinstall() {
	if err := os.RemoveAll(n.store.Path); err != nil {
		n.cluster.t.Fatalf("%v", err)
	}
	n.start()
}

func (n *node) configure(c *config.Config) {
	n.config = c
	n.Configure(Known{Config: c}, !n.cluster.files)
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

// confirm is one round of runReport.
func (n *node) confirm() {
	s, err := n.save()
	if err != nil {
		n.cluster.t.Fatalf("%v", err)
	}
	n.publishReport(context.Background(), s)
}

func (c *cluster) settle() {
	for range 4 {
		for _, n := range c.nodes {
			for _, o := range c.nodes {
				n.receiveFrom(o)
			}
			n.exchange()
			n.confirm()
		}
	}
}

func (n *node) command(o api.BackendOverride) Receipt {
	r, err := n.Command(o, "ann")
	if err != nil {
		n.cluster.t.Fatalf("%v", err)
	}
	return r
}

func (n *node) drain(id terms.BackendID, drain bool) Receipt {
	return n.command(api.BackendOverride{ID: id, Drain: &drain})
}

// drainedOn settles the cluster, and checks the nodes on which the first backend is drained.
func (c *cluster) drainedOn(want string) {
	c.t.Helper()
	c.settle()
	got := ""
	for _, n := range c.nodes {
		if n.State().Backends[first].Drain {
			got += n.name
		}
	}
	if got != want {
		c.t.Fatalf("the backend is drained on %q, want %q", got, want)
	}
}

func three(t *testing.T) (c *cluster, a, b, z *node) {
	c = newCluster(t, t.TempDir(), "a", "b", "z")
	return c, c.nodes[0], c.nodes[1], c.nodes[2]
}

func TestADrainEndsWhenTheLastNodeHasRemovedItsBackend(t *testing.T) {
	c, a, b, z := three(t)
	a.drain(first, true)
	c.drainedOn("abz")
	z.side = 1
	a.configure(listing(second))
	b.configure(listing(second))
	c.settle()
	z.side = 0
	c.drainedOn("abz")
	z.configure(listing(second))
	c.drainedOn("")
}

func TestANodeThatMissedARemovalUndrainsTheNewBackend(t *testing.T) {
	c, a, _, z := three(t)
	z.drain(first, true)
	c.drainedOn("abz")
	z.side = 1
	a.config = listing(second) // in the file, while lbd was stopped
	a.start()
	c.settle()
	a.start()
	a.configure(listing(first, second))
	c.drainedOn("z")
	z.side = 0
	c.drainedOn("")
}

func TestTheFileOfOneNodeEndsNoDrain(t *testing.T) {
	c, a, b, z := three(t)
	c.files = true
	a.drain(first, true)
	c.drainedOn("abz")
	z.configure(listing(second))
	c.settle()
	z.configure(listing(first, second))
	c.drainedOn("abz")

	z.configure(listing(second))
	c.settle()
	z.config = listing(first, second) // while lbd is stopped
	z.start()
	c.drainedOn("abz")

	z.side = 1
	a.configure(listing(second))
	b.configure(listing(second))
	c.settle()
	a.configure(listing(first, second))
	c.drainedOn("z")
}

func TestANodeThatNeverHadTheBackendEndsNoDrain(t *testing.T) {
	c, a, _, z := three(t)
	z.configure(listing())
	a.drain(first, true)
	c.drainedOn("abz")
	z.configure(listing(first))
	c.drainedOn("abz")
}

func TestADiscoveredBackendKeepsItsDrainUntilAMajorityLacksIt(t *testing.T) {
	c, a, b, z := three(t)
	found := listing(first)
	found.Pool("app").Backends[1].Found = true
	for _, n := range c.nodes {
		n.configure(found)
	}
	a.drain(first, true)
	c.drainedOn("abz")
	z.side = 1
	z.configure(listing())
	c.drainedOn("abz")
	z.configure(found)
	c.drainedOn("abz")
	a.configure(listing())
	b.configure(listing())
	c.drainedOn("z")
}

func TestProgressAddsUpTheNodesThatHaveConfirmed(t *testing.T) {
	c, a, b, z := three(t)
	check := func(want string) {
		t.Helper()
		if got := strings.ReplaceAll(fmt.Sprint(a.Progress(t.Context(), first)), " false 0 0", ""); got != want {
			t.Fatalf("the progress is %s, want %s", got, want)
		}
	}
	a.drain(first, true)
	c.settle()
	a.drain(first, false)
	check("[{a none 0} {b none 0} {z none 0}]")
	a.drain(first, true)
	check("[{a empty 0} {b pending 0} {z pending 0}]")
	b.busy, z.side = map[terms.BackendID]int{first: 2}, 1
	c.settle()
	check("[{a empty 0} {b busy 2} {z unreachable 0}]")
	b.busy = map[terms.BackendID]int{first: 0}
	for i := range 1000 {
		b.busy[terms.BackendID{Pool: "a", Address: fmt.Sprint(i)}] = 1
	}
	c.settle()
	check("[{a empty 0} {b pending 0} {z unreachable 0}]")
}

func TestTheClockOfAnotherNodeDoesNotShortenADrain(t *testing.T) {
	c, a, b, z := three(t)
	b.now, z.now, b.serving = b.now.Add(time.Hour), z.now.Add(time.Hour), true
	a.drain(first, true)
	c.settle()
	if got := b.State().Backends[first].Since; !got.Equal(b.now) {
		t.Errorf("the drain of a serving node starts at %s, want %s", got, b.now)
	}
	if got := z.State().Backends[first].Since; !got.Equal(a.now) {
		t.Errorf("the drain of a starting node starts at %s, want %s", got, a.now)
	}
}

func TestTheLargestTableFitsIntoGossip(t *testing.T) {
	testenv.SkipIfShort(t)
	c := newCluster(t, t.TempDir(), "a", "b")
	a, b := c.nodes[0], c.nodes[1]
	all := map[terms.BackendID]state.Admin{}
	for i := range maxMarks {
		all[terms.BackendID{
			Pool: fmt.Sprint("pool-", i%977), Address: fmt.Sprintf("10.%d.%d.%d:8080", i%251, i%241, i%239),
		}] = state.Admin{Drain: true}
	}
	if _, err := a.Restore(all, "ann"); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Command(api.BackendOverride{ID: first, Drain: new(true)}, "ann"); err != ErrFull {
		t.Errorf("one more override: %v", err)
	}
	b.receiveFrom(a)
	chunk := tableTopic.Record(1)
	b.Inject("a", chunk, make([]byte, len(b.Body("a", chunk))))
	b.exchange()
	if len(b.State().Backends) != 0 {
		t.Errorf("the node accepted a table with a piece of another one")
	}
	b.receiveFrom(a)
	b.exchange()
	if len(b.State().Backends) != maxMarks {
		t.Errorf("%d of %d overrides arrived", len(b.State().Backends), maxMarks)
	}
}

func TestCancelledOverridesLeaveABoundedTable(t *testing.T) {
	all, _ := table{}.commanded(api.BackendOverride{ID: second, Drain: new(true)}, "oldest", mark{})
	var recent table
	for i := range 2 * maxWriters {
		recent, _ = all.commanded(api.BackendOverride{ID: first, Drain: new(true)}, fmt.Sprint(i), mark{})
		all, _ = recent.commanded(api.BackendOverride{ID: first, Drain: new(false)}, fmt.Sprint(i), mark{})
	}
	all = all.merge(recent)
	if len(all.Marks) != 1 || len(all.Writers) != maxWriters+1 {
		t.Errorf("the table has %d marks and %d writers", len(all.Marks), len(all.Writers))
	}
	cancelled := all.without(func(mark) bool { return true })
	if marks := cancelled.merge(all).Marks; len(marks) != 0 {
		t.Errorf("the mark of the oldest writer has returned: %v", marks)
	}
}

func TestAReinstalledNodeLearnsItsDrainWhileItsPeersHaveItsOldRecords(t *testing.T) {
	c, a, b, z := three(t)
	z.drain(first, true)
	c.drainedOn("abz")
	z.reinstall()
	z.receiveFrom(a)
	z.receiveFrom(b)
	z.exchange()
	if !z.State().Backends[first].Drain {
		t.Error("the backend is not drained")
	}
}

func TestABackendIsDrainedWhileTheDiskHangs(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	dir := t.TempDir()
	n := newCluster(t, filepath.Dir(dir), filepath.Base(dir)).nodes[0]
	hanging := filepath.Join(dir, savedFile+".new")
	if err := syscall.Mkfifo(hanging, 0o600); err != nil { // opening it blocks until there is a reader
		t.Fatal(err)
	}
	if _, err := n.Command(api.BackendOverride{ID: first, Drain: new(true)}, "ada"); !errors.Is(err, datadir.ErrHanging) {
		t.Errorf("the command returned %v, want %v", err, datadir.ErrHanging)
	}
	if !n.State().Backends[first].Drain {
		t.Error("the backend is not drained")
	}
	if _, err := os.ReadFile(hanging); err != nil {
		t.Fatal(err)
	}
	if _, err := n.save(); err != nil {
		t.Fatal(err)
	}
	n.start()
	if !n.State().Backends[first].Drain {
		t.Error("the drain was not saved after the disk had returned")
	}
}

func TestTheDrainOfARemovedBackendLastsUntilItIsEmptyOnAllNodes(t *testing.T) {
	for _, drainsFirst := range []bool{true, false} {
		c, a, b, _ := three(t)
		b.busy = map[terms.BackendID]int{first: 1}
		if drainsFirst {
			a.drain(first, true)
		}
		c.settle()
		for _, n := range c.nodes {
			n.configure(listing())
		}
		if !drainsFirst {
			if _, err := a.CommandRemoved(api.BackendOverride{ID: first, Drain: new(true)}, "ann"); err != nil {
				t.Fatal(err)
			}
		}
		c.drainedOn("abz")
		b.busy = nil
		c.drainedOn("")
	}
}

func TestEachNodeEndsTheDrainOfARemovedBackendWhenItReturns(t *testing.T) {
	c, a, b, _ := three(t)
	b.busy = map[terms.BackendID]int{first: 1}
	for _, n := range c.nodes {
		n.configure(listing())
	}
	if _, err := a.CommandRemoved(api.BackendOverride{ID: first, Drain: new(true)}, "ann"); err != nil {
		t.Fatal(err)
	}
	c.drainedOn("abz")
	for _, n := range c.nodes { // no gossip arrives meanwhile
		after, anyEnds := n.State().After(Known{Config: listing(first)}, n.name)
		n.configure(listing(first))
		if is := n.State().Backends[first]; !anyEnds || after[first].Drain || is.Drain {
			t.Errorf("node %s has predicted %+v, and has %+v", n.name, after[first], is)
		}
	}
}
