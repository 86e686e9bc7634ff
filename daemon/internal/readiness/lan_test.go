package readiness

import (
	"cmp"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/announce/l2"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// This simulation runs the real scorer, claims and frames on a virtual clock. Gossip, the measurements, the switch and
// the router are models. The router believes the last announcement, and never asks.

var histories = flag.Int("histories", 60, "how many random histories the simulation of a LAN runs")

func TestTheRouterFindsAHealthyNodeAfterAnyTwoFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	for seed := range uint64(*histories) {
		r := rand.New(rand.NewPCG(seed, 0))
		fabric := lanSwitch{dropsProbes: r.IntN(3) == 0, limits: r.IntN(3) == 0, answers: r.IntN(3) == 0}
		s := newLAN(2+r.IntN(2), []int{1, 1, 3, 40}[r.IntN(4)], fabric)
		s.lacksCheck = r.IntN(2) == 0
		spared := r.IntN(len(s.nodes))
		fault := func() {
			s.routerMisses(time.Duration(r.IntN(2)*8) * time.Second)
			s.set(s.nodes[(spared+1+r.IntN(len(s.nodes)-1))%len(s.nodes)], lanFaults[r.IntN(len(lanFaults))])
		}
		anyNode := func() *lanNode { return s.nodes[r.IntN(len(s.nodes))] }
		events := []func(){
			s.restartBackend, func() { s.set(anyNode(), drained) }, func() { s.set(anyNode(), partitioned) },
			func() { s.repair(anyNode()) }, func() { s.upgrade(anyNode()) },
		}
		events = []func(){fault, fault, events[r.IntN(len(events))], events[r.IntN(len(events))]}
		for _, i := range r.Perm(len(events)) {
			s.run(time.Duration(r.IntN(15000)) * time.Millisecond)
			events[i]()
		}
		if err := s.settles(); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

func TestTheRouterFindsAHealthyNodeAfterKnownOutages(t *testing.T) {
	for name, c := range map[string]struct {
		fabric lanSwitch
		vips   int
		events func(s *lan, holder, standby *lanNode)
	}{
		"the router misses a failover": {lanSwitch{}, 1, func(s *lan, holder, _ *lanNode) {
			s.routerMisses(8 * time.Second)
			s.set(holder, poweredOff)
		}},
		"the backend restarts beside a broken standby": {lanSwitch{}, 1, func(s *lan, _, standby *lanNode) {
			s.set(standby, lostInnerLAN)
			s.run(15 * time.Second)
			s.restartBackend()
		}},
		"a standby without an address is not heard": {lanSwitch{dropsProbes: true}, 1, func(s *lan, _, standby *lanNode) {
			s.set(standby, lostAddress)
		}},
		"the switch drops most of a failover": {lanSwitch{limits: true}, 40, func(s *lan, holder, _ *lanNode) {
			s.set(holder, poweredOff)
		}},
		"the switch answers for a dead winner": {lanSwitch{answers: true}, 1, func(s *lan, holder, standby *lanNode) {
			s.set(standby, partitioned)
			s.run(15 * time.Second)
			s.set(holder, poweredOff)
		}},
	} {
		s := newLAN(2, c.vips, c.fabric)
		holder := slices.Index(s.nodes, s.router[s.vips[0]])
		c.events(s, s.nodes[holder], s.nodes[1-holder])
		if err := s.settles(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTheLoserCoversTheWinnersLossOfPowerWithinTwoSeconds(t *testing.T) {
	s := newLAN(2, 40, lanSwitch{answers: true})
	s.set(s.nodes[1], drained)
	s.set(s.nodes[1], partitioned)
	s.run(time.Minute)
	s.set(s.nodes[0], poweredOff)
	s.run(2 * time.Second)
	if err := s.checkRouter(); err != nil {
		t.Error(err)
	}
}

type lanCondition string

const (
	poweredOff   lanCondition = "loses power"
	lostAddress  lanCondition = "loses its address"
	lostInnerLAN lanCondition = "loses the cluster and the backend"
	deaf         lanCondition = "cannot receive"
	mute         lanCondition = "cannot send"
	partitioned  lanCondition = "cannot gossip"
	drained      lanCondition = "drains"
)

// lanFaults keep a node from serving.
var lanFaults = []lanCondition{poweredOff, lostAddress, lostInnerLAN, deaf, mute}

type lanSwitch struct {
	dropsProbes bool // it drops ARP from 0.0.0.0
	limits      bool // it passes 15 frames per second from a port, of which the gateway's probes use two
	answers     bool // it answers broadcast requests from a cache that never expires
}

type lan struct {
	lanSwitch
	now           time.Time
	nodes         []*lanNode
	vips          []netip.Addr
	router, cache map[netip.Addr]*lanNode
	missesUntil   time.Time
	backendIsDown bool
	lacksCheck    bool // the pool has no health check
	moves         int
	story         []string
}

type lanNode struct {
	*l2.Offline
	name              string
	mac               net.HardwareAddr
	since             map[lanCondition]time.Time
	scorer            scorer
	peers             map[string]string // the MAC addresses that this process has learned by gossip
	served            time.Time
	inbox             [][]byte
	passed            []time.Time // the frames of the last second
	stepAt, measureAt time.Time
}

func (n *lanNode) had(at time.Time, conditions ...lanCondition) bool {
	return slices.ContainsFunc(conditions, func(c lanCondition) bool { return !n.since[c].IsZero() && !n.since[c].After(at) })
}

func lanRank(name string, vip netip.Addr) uint64 {
	return rand.NewPCG(uint64(name[0]), uint64(crc32.ChecksumIEEE(vip.AsSlice()))).Uint64()
}

func newLAN(nodes, vips int, fabric lanSwitch) *lan {
	s := &lan{lanSwitch: fabric, now: time.Unix(0, 0), router: map[netip.Addr]*lanNode{}, cache: map[netip.Addr]*lanNode{}}
	for i := range byte(vips) {
		s.vips = append(s.vips, netip.AddrFrom4([4]byte{10, 0, 0, 100 + i}))
	}
	for i := range byte(nodes) {
		n := &lanNode{name: string('a' + i), mac: []byte{2, 0, 0, 0, 0, 1 + i}, since: map[lanCondition]time.Time{}}
		s.start(n, nil)
		n.measureAt = s.now.Add(time.Duration(i) * 170 * time.Millisecond)
		s.nodes = append(s.nodes, n)
	}
	s.run(15 * time.Second)
	return s
}

func (s *lan) start(n *lanNode, held []netip.Addr) {
	n.Offline = l2.NewOffline(l2.Options{Node: n.name, Rank: lanRank, Held: held}, n.mac, s.now)
	n.scorer, n.peers, n.inbox, n.measureAt = scorer{}, map[string]string{}, nil, s.now
}

func (s *lan) note(what string) { s.story = append(s.story, fmt.Sprint(s.now.Unix(), " s: ", what)) }

func (s *lan) set(n *lanNode, c lanCondition) {
	s.note(n.name + " " + string(c))
	n.since[c] = cmp.Or(n.since[c], s.now)
}

func (s *lan) repair(n *lanNode) {
	s.note(n.name + " is repaired")
	if n.had(s.now, poweredOff) {
		s.start(n, nil)
	}
	clear(n.since)
}

func (s *lan) upgrade(n *lanNode) {
	s.note(n.name + " is upgraded")
	s.start(n, n.Replying())
}

func (s *lan) routerMisses(d time.Duration) {
	if d > 0 {
		s.note("the router misses broadcasts")
		s.missesUntil = s.now.Add(d)
	}
}

func (s *lan) restartBackend() {
	s.note("the backend restarts")
	s.backendIsDown = true
	s.run(8 * time.Second)
	s.backendIsDown = false
}

// settles checks that all VIPs work after 90 s, and then stay for longer than the longest pause between announcements.
func (s *lan) settles() error {
	s.run(90 * time.Second)
	err := s.checkRouter()
	s.moves = 0
	s.run(70 * time.Second)
	if s.moves > 0 {
		err = fmt.Errorf("%d late moves", s.moves)
	}
	if err := cmp.Or(err, s.checkRouter()); err != nil {
		return fmt.Errorf("%w; %d nodes, %d VIPs, %+v, %q", err, len(s.nodes), len(s.vips), s.lanSwitch, s.story)
	}
	return nil
}

func (s *lan) checkRouter() error {
	for _, vip := range s.vips {
		if n := s.router[vip]; n == nil || n.had(s.now, lanFaults...) || !slices.Contains(n.Replying(), vip) {
			return fmt.Errorf("the router has no healthy holder for %s", vip)
		}
	}
	return nil
}

func (s *lan) run(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(20 * time.Millisecond) {
		for _, n := range s.nodes {
			if !s.now.Before(n.measureAt) {
				s.inform(n)
				n.stepAt, n.measureAt = s.now, s.now.Add(measureEvery)
			}
			if n.inbox == nil && s.now.Before(n.stepAt) || n.had(s.now, poweredOff) {
				continue
			}
			frames, next := n.Step(n.inbox, s.now)
			n.inbox, n.stepAt = nil, next
			for _, f := range frames {
				s.forward(n, f)
			}
		}
	}
}

// measure scores a node. It notices faults after 2 s, and those of client traffic only if it gets some.
func (s *lan) measure(n *lanNode) Faults {
	noticed := s.now.Add(-2 * time.Second)
	own := report{Faults: map[Check]string{}, Standby: n.had(s.now, drained)}
	lostBackend := s.backendIsDown || n.had(noticed, lanFaults...)
	hasClients := slices.ContainsFunc(s.vips, func(vip netip.Addr) bool { return s.router[vip] == n })
	if hasClients && !lostBackend {
		n.served = s.now
	}
	in := input{rivals: n.Rivals(), results: map[Check]result{}}
	if lostBackend && s.lacksCheck && len(in.rivals) > 0 {
		in.probeFaults = probeLost
	}
	// A node attempts no connections to a backend that its check has long found down.
	clientsFail := lostBackend && hasClients && (s.lacksCheck || !n.had(noticed.Add(-stallMemory), lanFaults...))
	for c, fails := range map[Check]bool{
		linkCheck: n.had(noticed, deaf, mute), route4Check: n.had(s.now, lostAddress), poolCheck + "app": lostBackend && !s.lacksCheck,
		connectCheck + "app": clientsFail, handshakeCheck + "vip" + natSuffix: clientsFail && len(s.vips) > 1,
	} {
		in.results[c] = result{succeeded: n.served}
		if fails {
			own.Faults[c] = ""
		}
	}
	return n.scorer.score(own, in, s.now)
}

// seemsToRestart reports whether a node only answers heartbeats. Unless it sends hellos, its peers then wait 15 s for it.
func (s *lan) seemsToRestart(n *lanNode) bool {
	return n.had(s.now.Add(-time.Second), lostAddress) && !n.had(s.now.Add(-15*time.Second), lostAddress) &&
		!n.had(s.now, poweredOff, lostInnerLAN, deaf, mute, partitioned)
}

// inform tells a node its faults, its peers and its VIPs. A peer counts as dead after 1 s.
func (s *lan) inform(n *lanNode) {
	f, noticed := s.measure(n), s.now.Add(-time.Second)
	isCutOff := func(p *lanNode) bool { return p.had(noticed, lanFaults...) || p.had(noticed, partitioned) }
	standing := l2.Standing{Faults: f.Score, Unlinked: f.Link, Peers: map[string]l2.Contact{}}
	a, members := steering.Assignment{Peers: n.peers}, []*lanNode{n}
	for i, p := range s.nodes {
		switch {
		case p == n:
		case !isCutOff(n) && s.seemsToRestart(p) && !slices.Contains(n.Rivals(), p.name):
			standing.Peers[p.name] = l2.Unresponsive
			members, a.Epoch = append(members, p), a.Epoch|1<<i
		case isCutOff(n) || isCutOff(p):
			standing.Peers[p.name] = l2.Dead
		default:
			standing.Peers[p.name], n.peers[p.mac.String()] = l2.Gossips, p.name
			members, a.Epoch = append(members, p), a.Epoch|1<<i
		}
	}
	if active := slices.DeleteFunc(slices.Clone(members), func(p *lanNode) bool { return p.had(s.now, drained) }); len(active) > 0 {
		members = active
	}
	for _, vip := range s.vips {
		if n == slices.MaxFunc(members, func(a, b *lanNode) int { return cmp.Compare(lanRank(a.name, vip), lanRank(b.name, vip)) }) {
			a.VIPs = append(a.VIPs, vip)
		}
		if last := s.cache[vip]; last != nil && n.peers[last.mac.String()] != "" {
			a.Inherited = append(a.Inherited, vip)
		}
	}
	source := netip.AddrFrom4([4]byte{10, 0, 0, n.mac[5]})
	if n.had(s.now, lostAddress) {
		source = netip.IPv4Unspecified()
	}
	n.Update(standing, a, source, s.now)
}

// forward takes an ARP frame through the switch.
func (s *lan) forward(from *lanNode, f []byte) {
	sender, target, isBroadcast := netip.AddrFrom4([4]byte(f[28:])), netip.AddrFrom4([4]byte(f[38:])), f[0] == 0xff
	from.passed = slices.DeleteFunc(from.passed, func(at time.Time) bool { return s.now.Sub(at) >= time.Second })
	if from.had(s.now, mute) || s.dropsProbes && sender.IsUnspecified() || s.limits && len(from.passed) >= 13 {
		return
	}
	from.passed, s.cache[sender] = append(from.passed, s.now), from
	if cached := s.cache[target]; s.answers && isBroadcast && cached != nil && cached != from {
		s.deliver(from, slices.Concat(f[6:12], []byte(cached.mac), f[12:21], []byte{2}, []byte(cached.mac), f[38:42], f[22:32]))
		return
	}
	if isBroadcast && sender == target && !s.now.Before(s.missesUntil) && s.router[sender] != from {
		s.router[sender], s.moves = from, s.moves+1
	}
	for _, n := range s.nodes {
		if n != from && (isBroadcast || slices.Equal(n.mac, f[:6])) {
			s.deliver(n, f)
		}
	}
}

func (s *lan) deliver(to *lanNode, f []byte) {
	if !to.had(s.now, deaf, poweredOff) {
		to.inbox = append(to.inbox, f)
	}
}
