package l2

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// segment is a model of a LAN whose nodes exchange real frames. Its router believes the last announcement.
type segment struct {
	random *rand.Rand
	now    time.Time
	nodes  []*station
	source netip.Addr // of hellos
	epoch  uint64
	loss   float64 // of frames between nodes
	plant  func(*hello)
	router *station
	moves  int
	probes int
}

// station is a node. The first one has the highest rank.
type station struct {
	*claims
	mac        net.HardwareAddr
	group      int // nodes in one group can gossip
	faults     uint64
	deaf, mute bool
	stopped    bool // only the BPF programs run
	inbox      [][]byte
}

func (n *station) String() string {
	return fmt.Sprintf("{%s: group %d, faults %d, deaf %t, mute %t, %v}", n.rivals.self, n.group, n.faults, n.deaf, n.mute, n.replying())
}

func (n *station) isLinked() bool { return !n.deaf && !n.mute }

func newSegment(seed uint64, nodes int) *segment {
	s := &segment{random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(0, 0), source: ownAddress, plant: func(*hello) {}}
	rank := func(name string, _ netip.Addr) uint64 { return uint64('9' - name[0]) }
	for i := range nodes {
		c := newClaims(Options{Node: fmt.Sprint(i), Rank: rank}, s.now)
		s.nodes = append(s.nodes, &station{claims: c, mac: []byte{2, 0, 0, 0, 0, byte(i)}})
	}
	s.inform()
	s.run(10 * time.Second)
	return s
}

// inform lets the nodes notice their situation, one after the other. Each group assigns the VIP to its best node.
func (s *segment) inform() {
	s.epoch++
	for _, i := range s.random.Perm(len(s.nodes)) {
		n := s.nodes[i]
		standing := Standing{Faults: n.faults, Unlinked: !n.isLinked(), Peers: map[string]Contact{}}
		a := steering.Assignment{VIPs: []netip.Addr{vip}, Inherited: []netip.Addr{vip}, Epoch: s.epoch, Peers: map[string]string{}}
		for k, p := range s.nodes {
			if p == n {
				continue
			}
			a.Peers[p.mac.String()], standing.Peers[p.rivals.self] = p.rivals.self, Gossips
			if p.group != n.group || !p.isLinked() || !n.isLinked() {
				standing.Peers[p.rivals.self] = Dead
			} else if cmp.Or(cmp.Compare(p.faults, n.faults), cmp.Compare(k, i)) < 0 {
				a.VIPs = nil
			}
		}
		n.stand(standing, s.now)
		n.assign(a, s.now)
		s.run(time.Duration(s.random.IntN(4)) * 200 * time.Millisecond)
	}
}

func (s *segment) run(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(time.Duration(10+s.random.IntN(50)) * time.Millisecond) {
		for _, n := range s.nodes {
			s.receive(n)
			if n.stopped {
				continue
			}
			due, _ := n.step(s.now)
			for _, o := range due {
				if o.hello != nil {
					s.plant(o.hello)
				} else if o.probe {
					s.probes++
				}
				s.send(n, o.frame(n.mac, s.source))
				if o.announces() && !n.mute && s.router != n {
					s.router, s.moves = n, s.moves+1
				}
			}
		}
	}
}

func (s *segment) receive(n *station) {
	for _, f := range n.inbox {
		switch m, _ := parseFrame(f); {
		case m.hello != nil:
			n.hearHello(*m.hello, m.mac.String(), s.now)
		case !m.asks:
			n.hear(m, s.now)
		case n.replying() != nil:
			s.send(n, reply(n.mac, m))
		}
	}
	n.inbox = nil
}

func (s *segment) send(from *station, f []byte) {
	for _, n := range s.nodes {
		isAddressed := n != from && (bytes.HasPrefix(f, broadcast) || bytes.HasPrefix(f, n.mac))
		// A deaf node's only announcement must be heard, or else the router's own lookups have to correct it.
		isLost := s.random.Float64() < s.loss && !from.deaf
		if isAddressed && !from.mute && !n.deaf && !isLost {
			n.inbox = append(n.inbox, f)
		}
	}
}

// restart replaces the process of each node during a partition.
func (s *segment) restart() {
	for _, n := range s.nodes {
		before := n.rivals
		n.claims, n.inbox = newClaims(Options{Node: before.self, Rank: before.rank, Held: n.replying()}, s.now), nil
		n.stand(Standing{Faults: n.faults, Peers: before.standing.Peers}, s.now)
		n.assign(steering.Assignment{VIPs: []netip.Addr{vip}}, s.now) // the records of dead peers are not saved
	}
}

// disturb changes one node at random, or heals the partition. One node always keeps its link.
func (s *segment) disturb() {
	n := s.nodes[s.random.IntN(len(s.nodes))]
	switch s.random.IntN(6) {
	case 0, 1:
		n.group = s.random.IntN(3)
	case 2, 3:
		n.faults = s.random.Uint64N(3)
	case 4:
		if slices.ContainsFunc(s.nodes, func(p *station) bool { return p != n && p.isLinked() }) {
			n.deaf, n.mute = s.random.IntN(2) == 0, s.random.IntN(2) == 0
		}
	default:
		for _, n := range s.nodes {
			n.group, n.deaf, n.mute = 0, false, false
		}
	}
}

// settles checks that one of the healthiest linked nodes soon holds the VIP alone, and keeps it for the given time.
func (s *segment) settles(stay time.Duration) error {
	s.loss = 0
	s.run(10 * time.Second)
	s.moves = 0
	s.run(stay)
	if s.moves > 0 || !s.router.isLinked() {
		return fmt.Errorf("after %d late moves, the router has %v among %v", s.moves, s.router, s.nodes)
	}
	for _, n := range s.nodes {
		isWrong := n.faults < s.router.faults || (n.replying() != nil) != (n == s.router)
		if n.isLinked() && isWrong {
			return fmt.Errorf("the router has %v among %v", s.router, s.nodes)
		}
	}
	return nil
}

func explore(seeds int, plant func(*hello)) error {
	for seed := range seeds {
		s := newSegment(uint64(seed), 2+seed%2)
		s.plant = plant
		for round := range 10 {
			s.loss = 0.4 * float64(s.random.IntN(2))
			s.disturb()
			s.inform()
			s.run(4 * time.Second)
			if err := s.settles(time.Duration(5+round/9*60) * time.Second); err != nil {
				return fmt.Errorf("seed %d, round %d: %w", seed, round, err)
			}
		}
	}
	return nil
}

var seeds = flag.Int("seeds", 60, "how many random histories the model of a LAN runs")

func TestAVIPSettlesAtTheHealthiestNodeAfterRandomFaults(t *testing.T) {
	if err := explore(*seeds, func(*hello) {}); err != nil {
		t.Error(err)
	}
}

func TestTheModelFindsPlantedFaults(t *testing.T) {
	for name, plant := range map[string]func(*hello){
		"hides its faults":         func(h *hello) { h.faults = 0 },
		"pretends to hear nothing": func(h *hello) { h.hears = false },
	} {
		if explore(*seeds, plant) == nil {
			t.Errorf("the model accepts a node that %s", name)
		}
	}
}

func TestAPlannedHandOverIsNoConflict(t *testing.T) {
	s := newSegment(1, 3)
	s.plant = func(h *hello) { t.Errorf("%s sends a hello", h.from) }
	s.nodes[0].faults = 1 // the cluster assigns the VIP to a node of lower rank
	s.inform()
	if s.nodes[1].replying() == nil {
		t.Errorf("the new holder waits: %v", s.nodes)
	}
	if err := s.settles(time.Minute); err != nil {
		t.Error(err)
	}
}

func TestTheRankDecidesIfNoHelloArrives(t *testing.T) {
	s := newSegment(1, 2)
	s.plant = func(h *hello) { h.from = "a stranger" }
	s.nodes[1].group = 1
	s.inform()
	if err := s.settles(2 * time.Minute); err != nil || s.router != s.nodes[0] {
		t.Errorf("the router has %v: %v", s.router, err)
	}
}

func TestOnlyACompleteHelloIsRead(t *testing.T) {
	want := hello{from: "edge-1", faults: 1 << 48, asks: true, hears: true, yields: 7, holds: []uint32{1, 2}}
	f := helloFrame(own, netip.IPv4Unspecified(), peer, want)
	for size := ethernetSize; size <= len(f); size++ {
		if m, ok := parseFrame(f[:size]); ok != (size == len(f)) || ok && (!reflect.DeepEqual(*m.hello, want) || !bytes.Equal(m.to, peer)) {
			t.Errorf("%d of %d bytes give %+v", size, len(f), m)
		}
	}
}

func TestADeafStandbyTakesTheVIPOnlyOnce(t *testing.T) {
	for seed := range uint64(20) {
		s := newSegment(seed, 2)
		s.moves, s.nodes[1].deaf = 0, true
		s.inform()
		s.run(70 * time.Second)
		if s.moves != 2 {
			t.Errorf("seed %d: the VIP moved %d times", seed, s.moves)
		}
	}
}

// The holder has no gateway to probe, so it reports no fault.
func TestADeafHolderIsReplacedInALANWithoutIPv4(t *testing.T) {
	s := newSegment(1, 2)
	s.source = netip.IPv4Unspecified()
	for _, n := range s.nodes {
		n.rivals.lacksAddress = true
	}
	s.nodes[0].deaf = true
	s.inform()
	if err := s.settles(time.Minute); err != nil {
		t.Error(err)
	}
}

// Without rivals, a node stops probing its pools, and a broken one would seem healthy.
func TestARivalStaysOneWhileItsNewSupervisorLooksForPeers(t *testing.T) {
	s := newSegment(1, 2)
	upgraded, loser := s.nodes[0], s.nodes[1]
	loser.group = 1
	s.inform()
	s.run(10 * time.Second)
	upgraded.stand(Standing{Peers: map[string]Contact{"1": Gossips}}, s.now)
	s.run(3 * time.Second)
	if len(loser.rivals.asking()) == 0 {
		t.Error("the loser has no rival, although gossip does not work")
	}
	loser.group = 0
	s.inform()
	s.run(3 * time.Second)
	if names := loser.rivals.asking(); len(names) > 0 {
		t.Errorf("gossip works, but the loser has the rivals %v", names)
	}
}

func TestRivalsFindEachOtherAfterBothHaveRestarted(t *testing.T) {
	s := newSegment(1, 2)
	s.nodes[1].group = 1
	s.inform()
	s.run(10 * time.Second)
	s.nodes[0].faults = 1
	s.restart()
	if err := s.settles(2 * time.Minute); err != nil {
		t.Error(err)
	}
}

func TestTwoHoldersThatRestartedUnheardFindEachOther(t *testing.T) {
	s := newSegment(1, 2)
	s.loss, s.nodes[1].group = 1, 1
	s.inform()
	s.run(10 * time.Second)
	s.nodes[0].faults = 1
	s.restart()
	s.run(3 * announceEvery)
	s.loss = 0 // frames pass again, but gossip does not
	s.run(announceEvery)
	if err := s.settles(2 * time.Minute); err != nil {
		t.Error(err)
	}
}

func TestTheEffectOfAForgedHelloEndsWithinTwoSeconds(t *testing.T) {
	for _, peerIsDead := range []bool{false, true} {
		s := newSegment(1, 2)
		holder := s.nodes[0]
		holder.faults, s.nodes[1].faults, s.nodes[1].mute = 1, 1, peerIsDead
		s.inform()
		s.run(10 * time.Second)
		holder.hearHello(hello{from: "1", asks: true, hears: true, holds: []uint32{keyOf(vip)}}, foreign.String(), s.now)
		end := s.now.Add(2 * time.Second)
		s.run(time.Second)
		if l := holder.list(s.now); l[0].Rival != (steering.Rival{Node: "1", Reason: "is fitter to serve"}) {
			t.Errorf("at first, the node reports %v", l)
		}
		s.run(end.Sub(s.now))
		holder.step(end)
		if holder.replying() == nil || len(holder.rivals.asking()) > 0 {
			t.Errorf("after 2 s, %v has the rivals %v", holder, holder.rivals.asking())
		}
	}
}

func TestTheLoserProbesOnlyWhileTheWinnersSupervisorIsAway(t *testing.T) {
	s := newSegment(1, 2)
	s.nodes[1].group = 1
	s.inform()
	s.run(10 * time.Second)
	s.moves, s.probes = 0, 0
	s.run(time.Minute)
	if s.probes > 0 {
		t.Errorf("%d probes were sent although hellos pass", s.probes)
	}
	s.router.stopped = true
	s.run(time.Minute)
	if s.moves > 0 {
		t.Errorf("the VIP moved although its holder still replies: %v", s.nodes)
	}
}

func TestAHolderDoesNotYieldToAnAnswerInTheNameOfADeadPeer(t *testing.T) {
	s := newSegment(1, 2)
	dead, holder := s.nodes[0], s.nodes[1]
	dead.deaf, dead.mute = true, true
	s.inform()
	s.run(time.Second)
	holder.inbox = append(holder.inbox, reply(dead.mac, message{vip: vip, sender: ownAddress, mac: holder.mac}))
	s.run(100 * time.Millisecond)
	if holder.replying() == nil {
		t.Error("the holder has released the VIP")
	}
}
