package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// spread publishes a record, and waits until the nodes have it.
func (n *network) spread(from, text string, names ...string) {
	n.t.Helper()
	if err := n.nodes[from].Publish("mood", []byte(text), false); err != nil {
		n.t.Fatal(err)
	}
	n.eventually("the record "+text, func(c *Cluster) bool { return said(c, "mood", from) == text }, names...)
}

func TestMembersCannotForgeRecordsOfOthers(t *testing.T) {
	n := newNetwork(t)
	a, b := n.start("a"), n.start("b")
	n.agree("a=4 b=4", "a", "b")
	if err := b.Publish("health", []byte("all is well"), false); err != nil {
		t.Fatal(err)
	}
	n.eventually("b's word", func(c *Cluster) bool { return said(c, "health", "b") == "all is well" }, "a")

	// c has the key of the cluster, and a signing key of its own.
	c := n.start("c")
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	forge := func(s record) []byte {
		return append([]byte{kindRecords}, c.identity.seal(c.context("record"), plainJSON(s))...)
	}
	forged := a.Counters().Forged
	a.gossip.NotifyMsg(forge(record{Member: "b", Name: "health", Seq: 1 << 50, Body: []byte("b is down")}))
	if got := a.Counters().Forged - forged; got != 1 {
		t.Errorf("refused as forged: %d, want 1", got)
	}
	// Forged descriptions of b: with c's address, with another weight, and without a key.
	meta := b.gossip.NodeMeta(512)
	for _, lie := range []struct {
		meta []byte
		at   *node
	}{
		{meta, c},
		{bytes.Replace(meta, []byte(`"w":4`), []byte(`"w":0`), 1), b},
		{[]byte(`{"b":[98,0,0,0,0,0,0,0],"a":"10.0.0.98","w":0}`), b},
		{c.identity.seal(c.metadataContext("b", b.Address()),
			plainJSON(signedMetadata{metadata{Weight: 0}, protocolVersion, 1 << 50, c.identity.public()})), b},
	} {
		if err := a.verifyMetadata("b", lie.at.Address(), lie.meta); err != errForged {
			t.Errorf("%s: got %v, want %v", lie.meta, err, errForged)
		}
	}
	// A genuine description that is older than the current one is a replay. Meanwhile b gossips descriptions of its own,
	// which can overtake the one that the test hands over.
	n.eventually("a newer description of b", func(c *Cluster) bool {
		return c.verifyMetadata("b", b.Address(), b.gossip.NodeMeta(512)) == nil
	}, "a")
	if err := a.verifyMetadata("b", b.Address(), meta); err != errReplayed {
		t.Errorf("got %v, want %v", err, errReplayed)
	}
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	if got := said(a.Cluster, "health", "b"); got != "all is well" {
		t.Errorf("b's word became %q", got)
	}
}

func TestASecondHolderOfANameIsRefusedWhileTheFirstLives(t *testing.T) {
	n := newNetwork(t)
	n.start("a")
	n.start("b")
	n.agree("a=4 b=4", "a", "b")
	other := newNetworkNode(n, "b")
	defer other.stop()
	n.eventually("a refusal", func(c *Cluster) bool { return c.Counters().Forged+c.Counters().Conflicts > 0 }, "a")
	n.agree("a=4 b=4", "a", "b")
}

// newNetworkNode starts a second node with an existing name.
func newNetworkNode(n *network, name string) *node {
	first := n.nodes[name]
	impostor := n.start(name, func(o *Options) { o.IdentityFile = "" })
	n.nodes[name] = first
	return impostor
}

func TestMessagesThatAreTooLargeAreRefusedAndCounted(t *testing.T) {
	n := newNetwork(t)
	a := n.start("a")
	b := n.start("b")
	n.agree("a=4 b=4", "a", "b")
	if err := b.Publish("much", make([]byte, maxRecordSize+1), false); err == nil {
		t.Error("a part of any size was said")
	}
	large := record{Member: "b", Name: "much", Seq: 1 << 50, Body: make([]byte, maxRecordSize+1)}
	a.gossip.NotifyMsg(append([]byte{kindRecords}, b.identity.seal(b.context("record"), plainJSON(large))...))
	a.gossip.NotifyMsg(append([]byte{kindRecords}, bytes.Repeat([]byte("x"), 3*maxRecordSize)...))
	for part := range maxRecords + 5 {
		b.Publish(fmt.Sprint("part ", part), []byte("x"), false)
	}
	if got := a.Counters().Oversized; got != 2 {
		t.Errorf("oversized: got %d, want 2", got)
	}
	a.Cluster.mu.Lock()
	defer a.Cluster.mu.Unlock()
	if got := len(a.records["b"]); got > maxRecords {
		t.Errorf("%d parts of a member are kept", got)
	}
}

func TestRepeatedMessagesHaveNoEffect(t *testing.T) {
	n := newNetwork(t)
	a, b := n.start("a"), n.start("b")
	n.agree("a=4 b=4", "a", "b")
	b.Publish("mood", []byte("one"), false)
	n.eventually("one", func(c *Cluster) bool { return said(c, "mood", "b") == "one" }, "a")
	a.mu.Lock()
	old := append([]byte{kindRecords}, a.records["b"]["mood"].raw...)
	a.mu.Unlock()
	b.Publish("mood", []byte("two"), false)
	n.eventually("two", func(c *Cluster) bool { return said(c, "mood", "b") == "two" }, "a")
	before := a.Counters()
	a.gossip.NotifyMsg(old)
	after := a.Counters()
	if got := said(a.Cluster, "mood", "b"); got != "two" || after.Replayed == before.Replayed || after.Forged != before.Forged {
		t.Errorf("after a replay b says %q, counters %+v", got, after)
	}
}

func TestANodeWithAnOldSequenceNumberRecovers(t *testing.T) {
	testenv.SkipIfShort(t)
	n := newNetwork(t)
	a, b := n.start("a"), n.start("b")
	n.agree("a=4 b=4", "a", "b")
	b.mu.Lock()
	b.identity.seq += 100 << lifeBits
	b.mu.Unlock()
	b.Publish("mood", []byte("one"), false)
	n.eventually("one", func(c *Cluster) bool { return said(c, "mood", "b") == "one" }, "a")
	at := b.Address()
	n.kill("b") // the file has the state of the previous start
	b = n.start("b", func(o *Options) { o.Bind = at; o.Join = []string{a.Address().String()} })
	b.Publish("mood", []byte("two"), false)
	n.eventually("two", func(c *Cluster) bool { return said(c, "mood", "b") == "two" }, "a")
}

func said(c *Cluster, part, member string) string {
	for _, s := range c.Records(part) {
		if s.Member == member {
			return string(s.Body)
		}
	}
	return ""
}

// foreign is a node of another version: memberlist with its own messages.
type foreign struct {
	meta   func() []byte
	state  []byte
	oldest uint8      // version
	mu     sync.Mutex // guards heard
	heard  []byte
}

func (f *foreign) NodeMeta(int) []byte                        { return f.meta() }
func (f *foreign) NotifyMsg([]byte)                           {}
func (f *foreign) GetBroadcasts(overhead, limit int) [][]byte { return nil }
func (f *foreign) LocalState(bool) []byte                     { return f.state }
func (f *foreign) MergeRemoteState(message []byte, isJoin bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.heard = bytes.Clone(message)
}
func (f *foreign) last() (l list, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.heard) == 0 {
		return l, fmt.Errorf("nothing yet")
	}
	return l, json.Unmarshal(f.heard[1:], &l)
}

func (n *network) foreign(name string, f *foreign) *memberlist.Memberlist {
	n.t.Helper()
	m := memberlist.DefaultLANConfig()
	m.Name, m.Label = name, n.name
	m.BindAddr, m.BindPort = "127.0.0.1", porttest.Free(n.t)
	m.AdvertiseAddr, m.AdvertisePort = m.BindAddr, m.BindPort
	m.Delegate, m.Logger = f, log.New(bytes.NewBuffer(nil), "", 0)
	m.DelegateProtocolVersion, m.DelegateProtocolMin, m.DelegateProtocolMax = f.oldest, f.oldest, f.oldest+1
	m.PushPullInterval, m.GossipInterval, m.EnableCompression = 200*time.Millisecond, 10*time.Millisecond, false
	m.Keyring, _ = memberlist.NewKeyring(nil, n.keys[0][:])
	list, err := memberlist.Create(m)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { list.Shutdown() })
	return list
}

func TestANodeOfAnUnsupportedVersionCannotJoin(t *testing.T) {
	n := newNetwork(t)
	a := n.start("a")
	n.agree("a=4", "a")
	meta := messagesOf(t, "2")[0].text
	f := &foreign{oldest: 1, meta: func() []byte { return meta }}
	if _, err := n.foreign("b", f).Join([]string{a.Address().String()}); err == nil {
		t.Error("the node has joined")
	}
	n.eventually("the rejection", func(c *Cluster) bool { return c.Counters().Malformed > 0 }, "a")
	if _, err := f.last(); err == nil || len(a.Peers()) != 1 {
		t.Errorf("the nodes have exchanged their state; peers: %v", a.Peers())
	}
	if err := a.verifyMetadata("b", recordedAt, meta); !errors.Is(err, errVersion) {
		t.Errorf("its metadata by UDP: %v", err)
	}
	if err := a.verifyMetadata("c", recordedAt, []byte(`{"a":"10.0.0.111","w":4,"r":true}`)); !errors.Is(err, errForged) {
		t.Errorf("unsigned metadata of an unknown node: %v", err)
	}
}

// TestANodeOfANewerVersionInteroperates adds a node that sends unknown members of objects
// and unknown kinds of messages.
func TestANodeOfANewerVersionInteroperates(t *testing.T) {
	n := newNetwork(t)
	a := n.start("a")
	n.start("b")
	n.agree("a=4 b=4", "a", "b")
	id, err := newIdentity("")
	if err != nil {
		t.Fatal(err)
	}
	word := id.seal(a.context("record"), []byte(`{"m":"new","p":"mood","n":5,"b":"Z29vZA==","zeal":{"more":[1,2]}}`))
	seed := a.Seed()
	f := &foreign{oldest: oldestVersion, state: encode(kindList, map[string]any{
		"seed": seed[:], "seed_agreed": true, "epochs": []any{}, "from": "new",
		"records": []recordID{{Member: "new", Name: "mood", Seq: 5}}, "more": map[string]int{"x": 1},
	})}
	f.meta = func() []byte { return []byte(`{}`) } // until its address is known
	list := n.foreign("new", f)
	at := list.LocalNode().FullAddress().Addr
	f.meta = func() []byte {
		about := fmt.Sprintf(`{"b":[110,0,0,0,0,0,0,0],"a":"10.0.0.110","w":4,"r":true,"p":4,"n":7,"k":%s,"future":[true]}`,
			plainJSON(id.public()))
		return id.seal(a.context("metadata of new at "+at), []byte(about))
	}
	if err := list.UpdateNode(time.Second); err != nil {
		t.Fatal(err)
	}
	if _, err := list.Join([]string{a.Address().String()}); err != nil {
		t.Fatal(err)
	}
	n.eventually("new is alive", func(c *Cluster) bool { return peerState(c, "new") == api.PeerAlive }, "a", "b")
	// Not from list.Members, whose nodes change with each alive message.
	to := &memberlist.Node{Name: "a", Addr: a.Address().Addr().AsSlice(), Port: a.Address().Port()}
	for _, message := range [][]byte{append([]byte{kindRecords}, word...), []byte("Zwhatever"),
		[]byte(`n{"m":"new","p":"x","n":9,"h":"new","extra":1}`)} {
		if err := list.SendReliable(to, message); err != nil {
			t.Fatal(err)
		}
	}
	n.eventually("what it says", func(c *Cluster) bool { return said(c, "mood", "new") == "good" }, "a", "b")
	n.eventually("an unknown kind", func(c *Cluster) bool { return c.Counters().Unknown == 1 }, "a")
	if c := a.Counters(); c.Forged+c.Malformed+c.Oversized != 0 {
		t.Errorf("counters: %+v", c)
	}
}

// TestKeysRotateWhileTheClusterRuns adds, uses and removes keys on one node after the
// other, while all nodes receive records.
func TestKeysRotateWhileTheClusterRuns(t *testing.T) {
	n := newNetwork(t)
	names := []string{"a", "b", "c"}
	for _, name := range names {
		n.start(name)
	}
	n.agree("a=4 b=4 c=4", names...)
	older, newer := n.keys[0], Key{2}
	seed, epochs := n.nodes["a"].Seed(), n.nodes["a"].Epochs()
	edits := 0
	for _, keys := range [][]Key{{older, newer}, {newer, older}, {newer}} {
		for _, name := range names {
			if err := n.nodes[name].SetKeys(keys); err != nil {
				t.Fatal(err)
			}
			edits++
			n.spread(name, fmt.Sprint(edits), names...)
		}
		n.eventually("all nodes have both keys", func(c *Cluster) bool {
			rings := c.KeyRings()
			return len(rings) == 3 &&
				!slices.ContainsFunc(rings, func(r KeyRing) bool { return len(r.Names) != len(keys) || r.Names[0] != keys[0].Name() })
		}, names...)
	}
	for _, name := range names {
		c := n.nodes[name]
		if c.Seed() != seed || !slices.EqualFunc(c.Epochs(), epochs, equalEpochs) || len(c.Tags()) != 1 {
			t.Errorf("%s: seed %x, was %x; epochs %s, were %s; tags %x", name, c.Seed(), seed, lines(c.Epochs()), lines(epochs), c.Tags())
		}
	}
	n.keys = []Key{older} // the key is already removed
	n.start("d", func(o *Options) { o.Join = []string{n.nodes["a"].Address().String()} })
	n.eventually("refusals of the old key", func(c *Cluster) bool { return c.Counters().WrongKey > 0 }, "a")
}

// In a large cluster, only the digest reveals a lost record. So two lost records must not cancel each other in it.
func TestDifferentRecordsHaveDifferentDigests(t *testing.T) {
	c := &Cluster{view: newView(self("a")), gossip: &gossiper{}, records: map[string]map[string]record{}}
	digests := map[uint64]bool{}
	for i := range uint64(100) {
		c.keep(record{Member: "b", Name: "needs", Seq: 10 + i/10})
		c.keep(record{Member: "c", Name: "needs", Seq: 10 + i%10})
		digests[c.digestLocked().Digest] = true
	}
	if len(digests) != 100 {
		t.Errorf("100 states have %d digests", len(digests))
	}
}
