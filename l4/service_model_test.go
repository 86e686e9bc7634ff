package l4

import (
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4/flowsync"
)

var serviceRuns = flag.Uint64("l4.service-runs", testenv.Amount[uint64](12, 4), "runs of the model of services; each takes half a second of CPU time")

const serviceFlowTimeout = time.Hour

// A serviceModel runs the real programs of three nodes for one service. Backends change, nodes fail and return, and one node
// loses its path to a backend. In the model a connection keeps its backend, at whichever node its segments arrive.
type serviceModel struct {
	*rand.Rand
	t        *testing.T
	nodes    []*serviceNode
	backends []steering.SteeredBackend
	byClient bool
	missed   bool           // a node has missed a change, so it may reuse the ports of a peer's closed connection without a record
	open     map[int]string // the backend of each connection, by the port of its client
	used     map[int]bool   // the ports of connections that no client has closed
	now      time.Time
	plant    func(*Datapath) flowsync.Datapath
	log      []string
}

type serviceNode struct {
	*rig
	loaded   loaded
	model    *serviceModel
	name     string
	datapath *Datapath
	syncer   *flowsync.Syncer
	records  map[string][]byte
	failed   bool
	comeBack func() // ends the failure
	avoids   string // a backend
}

func (n *serviceNode) Publish(part string, body []byte, _ bool) error {
	n.records[part] = body
	return nil
}

func (n *serviceNode) Records(part string) (all []api.GossipRecord) {
	for _, peer := range n.model.nodes {
		if body := peer.records[part]; body != nil {
			all = append(all, api.GossipRecord{Member: peer.name, Part: part, Alive: peer == n || !peer.failed && !n.failed, Body: body})
		}
	}
	return all
}

// start runs a new supervisor. After a reboot it sees all backends as usable, and one with another weight, before it learns their state.
func (n *serviceNode) start(reboot bool) {
	if reboot {
		if err := n.loaded.empty(); err != nil {
			n.t.Fatal(err)
		}
		n.rig = rigOf(n.t, n.loaded.kernel, edge1)
	}
	n.datapath, n.records, n.failed = &Datapath{kernel: n.kernel, applied: n.have, transitions: newTransitions()}, map[string][]byte{}, false
	n.syncer = flowsync.New(flowsync.Options{
		Node: n.name, Datapath: n.model.plant(n.datapath), Adopted: !reboot, Gossip: n, Note: func(lb.Event) {}, Log: slog.Default(),
	}, n.model.now)
	if reboot && len(n.model.log) > 0 {
		configured := service(web4, "ipip", b1, b2, b3).Backends
		configured[2].Weight = 3
		n.steer(configured)
	}
	n.steer(n.model.backends)
	n.datapath.endTransitions(time.Now())
}

func (n *serviceNode) steer(backends []steering.SteeredBackend) {
	s := service(web4, "ipip")
	s.ByClient, s.FlowTimeout = n.model.byClient, serviceFlowTimeout
	for _, b := range backends {
		if b.ID.Address == n.avoids {
			b.TakesNew, b.Disputed = false, true
		}
		s.Backends = append(s.Backends, b)
	}
	s.AllDown = !slices.ContainsFunc(backends, func(b steering.SteeredBackend) bool { return b.KeepsFlows })
	before := n.have.rings[1]
	n.serve(s)
	n.datapath.steering = services(s)
	if after := n.have.rings[1]; !slices.Equal(before, after) {
		n.datapath.transitions.note(write{tableRings, uint32(1), after}, time.Now())
	}
}

// fail takes the node out of the cluster in one of four ways.
func (n *serviceNode) fail(way int) string {
	n.failed, n.avoids, n.comeBack = true, "", func() { n.start(way == 0) }
	if way == 3 {
		n.model.missed = true
		n.comeBack = func() { n.failed = false; n.steer(n.model.backends) }
		return " loses only its cluster network"
	}
	if way < 2 {
		return []string{" crashes", " loses its supervisor"}[way]
	}
	lost := slices.Clone(n.model.backends)
	for i := range lost {
		lost[i].TakesNew, lost[i].KeepsFlows = false, false
		n.steer(lost)
		n.round()
	}
	n.comeBack = func() {
		n.round()
		for i := range lost {
			lost[i] = n.model.backends[i]
			n.steer(lost)
			n.round()
		}
		n.failed = false
	}
	return " is cut off"
}

func (n *serviceNode) round() {
	if _, err := n.syncer.Round(n.model.now); err != nil {
		n.t.Fatal(err)
	}
}

func (m *serviceModel) live() []*serviceNode {
	return slices.DeleteFunc(slices.Clone(m.nodes), func(n *serviceNode) bool { return n.failed })
}

func (m *serviceModel) anyNode() *serviceNode { return m.live()[m.IntN(len(m.live()))] }

func (m *serviceModel) synchronize() {
	for range 3 {
		for _, n := range m.live() {
			n.round()
		}
	}
}

// changeBackend leaves the first backend alone, so that one always takes new connections.
func (m *serviceModel) changeBackend() string {
	b := &m.backends[1+m.IntN(len(m.backends)-1)]
	b.Weight, b.TakesNew = 1+m.IntN(2), m.IntN(2) == 0
	if b.KeepsFlows = b.TakesNew || m.IntN(2) == 0; !b.KeepsFlows {
		maps.DeleteFunc(m.open, func(_ int, at string) bool { return at == b.ID.Address })
	}
	for _, n := range m.live() {
		if n.avoids == b.ID.Address {
			n.avoids = ""
		}
		n.steer(m.backends)
	}
	return fmt.Sprintf("backend %+v", *b)
}

func (m *serviceModel) step() string {
	switch n := m.nodes[m.IntN(len(m.nodes))]; {
	case n.failed:
		n.comeBack()
		return n.name + " returns"
	case m.IntN(3) == 0 && len(m.live()) == len(m.nodes):
		return n.name + n.fail(m.IntN(4))
	case m.IntN(4) == 0 && len(m.live()) == len(m.nodes) && n.avoids == "":
		return m.cutOffAtTheEnd(n)
	case m.IntN(6) == 0:
		n.start(false)
		return n.name + " restarts its supervisor"
	case m.IntN(3) == 0 && n == m.nodes[0] && len(m.live()) == len(m.nodes):
		n.avoids = map[bool]string{true: b2}[n.avoids == "" && m.backends[1].TakesNew]
		n.steer(m.backends)
		return fmt.Sprintf("%s avoids %q", n.name, n.avoids)
	}
	if m.IntN(4) == 0 {
		return m.changeBriefly()
	}
	return m.changeBackend()
}

// cutOffAtTheEnd takes the peers and one backend from a node, shortly before the transition would end. The node
// returns after that time. The earlier connections have no promise, because an older transition may end first.
func (m *serviceModel) cutOffAtTheEnd(n *serviceNode) string {
	m.pass(serviceFlowTimeout * 3 / 4)
	clear(m.open)
	m.connect(m.anyNode)
	m.synchronize()
	n.fail(3)
	partial := slices.Clone(m.backends)
	partial[0].TakesNew, partial[0].KeepsFlows = false, false
	n.steer(partial)
	n.round()
	m.synchronize()
	m.pass(serviceFlowTimeout / 2)
	m.connect(m.anyNode)
	n.round()
	n.comeBack()
	return n.name + " loses its peers and a backend at the end of a transition"
}

// pass makes the transitions of all nodes older, and ends those that are over.
func (m *serviceModel) pass(d time.Duration) {
	for _, n := range m.nodes {
		for number, since := range n.datapath.transitions.changed {
			n.datapath.transitions.changed[number] = since.Add(-d)
		}
	}
	m.synchronize()
	for _, n := range m.nodes {
		n.datapath.endTransitions(time.Now())
	}
}

// changeBriefly changes a weight and restores it, before the change has reached more than one node.
func (m *serviceModel) changeBriefly() string {
	n, heavier := m.anyNode(), slices.Clone(m.backends)
	heavier[0].Weight, m.missed = 5, true
	n.steer(heavier)
	m.connect(func() *serviceNode { return n })
	n.steer(m.backends)
	return n.name + " alone sees a weight of 5"
}

// connect opens and closes some connections.
func (m *serviceModel) connect(ingress func() *serviceNode) {
	for range 30 {
		port, n := m.IntN(200), ingress() // clients reuse the ports of closed connections
		if m.used[port] {
			continue
		}
		backend := n.backendOf(to(web4, port, "S"))
		n.backendOf(to(web4, port, "A"))
		if m.IntN(3) == 0 {
			n.backendOf(to(web4, port, "FA"))
			m.used[port] = m.missed
		} else {
			m.open[port], m.used[port] = backend, true
		}
	}
}

// probe sends segments of a few connections, so that the others are idle through several steps.
func (m *serviceModel) probe(oneIn int) error {
	for _, port := range slices.Sorted(maps.Keys(m.open)) {
		if n := m.anyNode(); m.IntN(oneIn) == 0 {
			if got := n.backendOf(to(web4, port, "A")); got != m.open[port] {
				return fmt.Errorf("%s sends connection %d of %s to %s after %q", n.name, port, m.open[port], got, m.log)
			}
		}
	}
	return nil
}

func runServiceModel(t *testing.T, kernels []loaded, seed uint64, plant func(*Datapath) flowsync.Datapath) error {
	m := &serviceModel{
		Rand: rand.New(rand.NewPCG(seed, 0)), t: t, backends: service(web4, "ipip", b1, b2, b3).Backends,
		open: map[int]string{}, used: map[int]bool{}, now: time.Now(), plant: plant, byClient: seed%4 == 3,
	}
	for i, k := range kernels {
		m.nodes = append(m.nodes, &serviceNode{rig: &rig{t: t}, loaded: k, model: m, name: fmt.Sprint("edge", i+1)})
		m.nodes[i].start(true)
	}
	for range 8 {
		m.now = m.now.Add(2 * time.Minute)
		m.connect(m.anyNode)
		m.synchronize()
		m.log = append(m.log, m.step())
		m.synchronize()
		if err := m.probe(8); err != nil {
			return err
		}
	}
	return m.probe(1)
}

type withoutPeerFlows struct{ *Datapath }

func (withoutPeerFlows) FollowFlows([]steering.RecordedFlows, bool) error { return nil }

type withoutPeerRings struct{ *Datapath }

func (withoutPeerRings) AdoptRings([]steering.Ring) error { return nil }

type withoutPeerTransitions struct{ *Datapath }

func (withoutPeerTransitions) FollowTransitions([]steering.Transition) error { return nil }

type withoutRestarts struct{ *Datapath }

func (withoutRestarts) RestartTransitions([]steering.Transition) {}

func TestAConnectionOfAServiceKeepsItsBackendOnEveryNode(t *testing.T) {
	t.Parallel()
	needRoot(t)
	kernels := []loaded{borrowLoaded(t), borrowLoaded(t), borrowLoaded(t)}
	for seed := range *serviceRuns {
		if err := runServiceModel(t, kernels, seed, func(d *Datapath) flowsync.Datapath { return d }); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	for fault, plant := range map[string]func(*Datapath) flowsync.Datapath{
		"records":     func(d *Datapath) flowsync.Datapath { return withoutPeerFlows{d} },
		"loss":        func(d *Datapath) flowsync.Datapath { return withoutRestarts{d} },
		"rings":       func(d *Datapath) flowsync.Datapath { return withoutPeerRings{d} },
		"transitions": func(d *Datapath) flowsync.Datapath { return withoutPeerTransitions{d} },
	} {
		if fault != "records" && !testenv.Thorough() { // the others take many runs
			continue
		}
		seed := uint64(0)
		for seed < 20 && runServiceModel(t, kernels, seed, plant) == nil {
			seed++
		}
		if seed == 20 {
			t.Errorf("the model accepts nodes that ignore the %s of their peers", fault)
		}
	}
}

func TestATransitionEndsOnAllNodesTogether(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, backends: service(web4, "ipip", b1, b2, b3).Backends, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m}
	n.start(true)
	m.backends[1].TakesNew = false
	n.steer(m.backends)
	for port := range 90 {
		for _, flags := range []string{"S", "A", "FA"}[:1+port%3] {
			n.backendOf(to(web4, port, flags))
		}
	}
	all, published := 0, 0
	err := eachEntry(n.Flows, func(*uint64, *uint32) { all++ })
	flows, listErr := n.datapath.RecordedFlows()
	for _, f := range flows {
		published += len(f.Hashes)
	}
	if err != nil || listErr != nil || published == 0 || published > all*2/3 {
		t.Fatalf("%d of %d records are published, although two thirds are not open: %v, %v", published, all, err, listErr)
	}
	for _, peers := range [][]steering.Transition{{{VIP: web4}}, nil} {
		if err := n.datapath.FollowTransitions(peers); err != nil {
			t.Fatal(err)
		}
		n.datapath.endTransitions(time.Now().Add(2 * time.Hour))
		key, _ := n.Flows.NextKeyBytes(nil)
		if lasts := peers != nil; hasPrevious(n.have.rings[1]) != lasts || (key != nil) != lasts {
			t.Errorf("with the transitions %v of peers: previous backends %v, a record %v", peers, hasPrevious(n.have.rings[1]), key)
		}
	}
}

func TestAnOpenConnectionOutlastsTheEvictionOfItsRecord(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, backends: service(web4, "ipip", b1, b2).Backends, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m}
	n.start(true)
	m.backends[1].TakesNew = false
	n.steer(m.backends)
	for _, flags := range []string{"S", "A", "PA", "FA", "S", "A", "S"} {
		for port := range 50 {
			if at := n.backendOf(to(web4, port, flags)); at != b1 {
				t.Fatalf("a segment %s of a connection to %s went to %s", flags, b1, at)
			}
		}
		open := flags == "A" || flags == "PA"
		if open {
			if err := emptyMap(n.Flows); err != nil { // as later connections do
				t.Fatal(err)
			}
		}
		if flows, err := n.datapath.RecordedFlows(); err != nil || (len(flows) > 0) != open {
			t.Errorf("after the segments %s, the node publishes %v: %v", flags, flows, err)
		}
	}
}

func TestARebootKeepsConnectionsWhileANodeAvoidsABackend(t *testing.T) {
	t.Parallel()
	needRoot(t)
	kernels := []loaded{borrowLoaded(t), borrowLoaded(t)}
	for name, c := range map[string]struct{ weight, avoider int }{
		"its peer reboots":                       {weight: 1, avoider: 1},
		"its peer reboots, and that is a backup": {weight: 0, avoider: 1},
		"it reboots itself":                      {weight: 1, avoider: 0},
	} {
		m := &serviceModel{
			Rand: rand.New(rand.NewPCG(1, 0)), t: t, backends: service(web4, "ipip", b1, b2, b3).Backends, now: time.Now(),
			open: map[int]string{}, used: map[int]bool{}, plant: func(d *Datapath) flowsync.Datapath { return d },
		}
		m.backends[1].Weight, m.backends[1].TakesNew = c.weight, c.weight > 0
		for i, k := range kernels {
			m.nodes = append(m.nodes, &serviceNode{rig: &rig{t: t}, loaded: k, model: m, name: fmt.Sprint("edge", i+1)})
			m.nodes[i].start(true)
		}
		m.synchronize()
		m.connect(m.anyNode)
		m.now, m.backends[0].Weight, m.nodes[c.avoider].avoids = m.now.Add(time.Hour), 4, b2
		for _, n := range m.nodes {
			n.steer(m.backends)
		}
		m.synchronize()
		m.log = append(m.log, "edge1 reboots")
		m.nodes[0].start(true)
		m.synchronize()
		m.nodes = m.nodes[:1]
		if err := m.probe(1); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestANodeThatAloneUsesABackupSharesConnectionsAfterItsReboot(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{
		Rand: rand.New(rand.NewPCG(1, 0)), t: t, backends: service(web4, "ipip", b1, b2).Backends, now: time.Now(),
		open: map[int]string{}, used: map[int]bool{}, plant: func(d *Datapath) flowsync.Datapath { return d },
	}
	alone := slices.Clone(m.backends)
	alone[0].TakesNew, alone[0].Disputed, alone[1].IdleAtPeers = false, true, true
	m.backends[1].Weight, m.backends[1].TakesNew = 0, false
	for i := range 2 {
		m.nodes = append(m.nodes, &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m, name: fmt.Sprint("edge", i+1)})
		m.nodes[i].start(true)
	}
	m.synchronize()
	m.connect(m.anyNode)
	m.now, m.backends = m.now.Add(time.Hour), alone
	m.nodes[0].start(true)
	m.synchronize()
	m.connect(m.anyNode)
	m.synchronize()
	if err := m.probe(1); err != nil {
		t.Error(err)
	}
}

func TestTheVersionOfTheRingsChangesWhenAnAvoidedBackendDrains(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, backends: service(web4, "ipip", b1, b2, b3).Backends, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m, avoids: b2}
	n.start(true)
	_, before := n.datapath.Transitions()
	n.avoids, m.backends[1].TakesNew = "", false
	n.steer(m.backends)
	if _, after := n.datapath.Transitions(); after == before {
		t.Error("the version stays, so a leader keeps offering the old digest")
	}
}

func TestOnlyAnAvoidedBackendWithAShareProlongsATransition(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m}
	for weight, lasts := range []bool{false, true} {
		m.backends = service(web4, "ipip", b1, b2, b3).Backends
		m.backends[1].Weight, m.backends[1].TakesNew = weight, weight > 0
		n.start(true)
		n.avoids, m.backends[0].Weight = b2, 5
		n.steer(m.backends)
		n.datapath.endTransitions(time.Now().Add(2 * time.Hour))
		if hasPrevious(n.have.rings[1]) != lasts {
			t.Errorf("the avoided backend has the weight %d, and the transition lasts: %t", weight, !lasts)
		}
	}
}

func TestTheRecordsOfARemovedBackendEndWithTheTransition(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, backends: service(web4, "ipip", b1, b2).Backends, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m}
	n.start(true)
	n.steer(service(web4, "ipip", b1, b2, b3).Backends)
	for port := range 50 {
		n.backendOf(to(web4, port, "S"))
		n.backendOf(to(web4, port, "A"))
	}
	n.steer(m.backends)
	for _, passed := range []time.Duration{0, 2 * time.Hour} {
		n.datapath.endTransitions(time.Now().Add(passed))
		if key, err := n.OpenFlows.NextKeyBytes(nil); err != nil || (key != nil) != (passed == 0) {
			t.Errorf("after %v, the first open record is %v: %v", passed, key, err)
		}
	}
}

func TestAnEndedRingOfAPeerDoesNotRestartATransition(t *testing.T) {
	t.Parallel()
	needRoot(t)
	m := &serviceModel{t: t, backends: service(web4, "ipip", b1, b2, b3).Backends, plant: func(d *Datapath) flowsync.Datapath { return d }}
	n := &serviceNode{rig: &rig{t: t}, loaded: borrowLoaded(t), model: m}
	n.start(true)
	m.backends[1].TakesNew = false
	n.steer(m.backends)
	for port := range 50 {
		n.backendOf(to(web4, port, "S"))
		n.backendOf(to(web4, port, "A"))
	}
	d := n.datapath
	expired := d.Rings()
	d.transitions.changed[1] = time.Now().Add(-serviceFlowTimeout)
	if err := d.AdoptRings([]steering.Ring{{VIP: web4, Digest: d.Rings()[0].Digest}}); err != nil || !hasPrevious(n.have.rings[1]) {
		t.Fatalf("the places of open connections have left the transition: %v", err)
	}
	if all, _ := d.Transitions(); all != nil {
		t.Errorf("the node holds the transitions %v of its peers", all)
	}
	if d.endTransitions(time.Now()); hasPrevious(n.have.rings[1]) {
		t.Error("the transition lasts")
	}
	if err := d.AdoptRings(expired); err != nil || hasPrevious(n.have.rings[1]) {
		t.Errorf("the ring of a peer that ends its transition a moment later has begun another one: %v", err)
	}
}
