package l4

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A partition looks like a crash. Segments of connections on the other side are dropped
// while the peer may be alive, and no longer.
func TestRowsConvergeWhileAPeerMayBeCutOff(t *testing.T) {
	const second, hour = time.Second, time.Hour
	at := netip.MustParseAddr("10.0.0.2")
	for _, c := range []struct {
		sentence              string
		cut, beacons, differs time.Duration // until when it does not reply, sends beacons, has another view
		least, most           time.Duration // bounds for the time in which rows converge
	}{
		{"an answer that is late", heartbeatEvery, 0, 0, 0, 0},
		{"a partition of 10 s", 10 * second, 0, 0, 11 * second, 13 * second},
		{"a death", hour, 0, 0, 14 * second, 16 * second},
		{"a partition of 60 s, and gossip heals later", 60 * second, 60 * second, 65 * second, 66 * second, 68 * second},
		{"a death during a partition", hour, 60 * second, 0, 74 * second, 76 * second},
		{"a partition without an end", hour, hour, 0, 900 * second, 902 * second},
		{"a loss of gossip for 60 s", 0, 0, 60 * second, 61 * second, 63 * second},
		{"a peer without a supervisor", 0, 0, hour, 900 * second, 902 * second},
	} {
		l := &liveness{replied: true}
		p := &prober{peers: map[netip.Addr]*liveness{at: l}}
		var n bpf.Node
		held := []time.Duration{}
		for since := time.Duration(0); since < hour; since += heartbeatEvery {
			now := uint64(hour + since)
			l.countRequest(p.view)
			if since >= c.cut {
				l.missed, l.view = 0, 0 // the reply arrives before the next request
				if since < c.differs {
					l.view = 1
				}
			}
			if since < c.beacons && since%(10*second) == 9*second { // ECMP sends most of them to other nodes
				p.vouchFor([]netip.Addr{at})
			}
			if since == 3*second && c.cut > since {
				beginTransition(&n, now) // its peers agree on epochs without it
			}
			reason, _, _ := p.state()
			extendConvergence(&n, reason, now)
			if n.ConvergingUntil > now {
				held = append(held, since)
			}
		}
		if c.most == 0 {
			if len(held) > 0 {
				t.Errorf("%s: held at %v", c.sentence, held)
			}
			continue
		}
		if len(held) == 0 {
			t.Errorf("%s: nothing is held", c.sentence)
			continue
		}
		last := slices.Max(held)
		if last < c.least || last > c.most || len(held) != int((last-held[0])/heartbeatEvery)+1 {
			t.Errorf("%s: held from %v to %v at %d of the moments between, want to the end between %v and %v",
				c.sentence, held[0], last, len(held), c.least, c.most)
		}
	}
}

func TestAHeartbeatReplyNeedsTheTag(t *testing.T) {
	at := netip.MustParseAddr("10.0.0.2")
	p := &prober{peers: map[netip.Addr]*liveness{}}
	p.setPeers([]netip.Addr{at}, []uint32{0xfeedface, 0x11111111}, 7)
	for _, c := range []struct {
		sentence string
		tag      uint32
		believed bool
	}{
		{"the first tag", 0xfeedface, true},
		{"the one that is rotated out", 0x11111111, true},
		{"another cluster's", 0xdeadbeef, false},
	} {
		l := p.peers[at]
		l.requests, l.missed = l.requests+1, 1
		answer := p.request(l.requests)
		answer[1] = heartbeatReply
		binary.BigEndian.PutUint32(answer[8:], c.tag)
		p.receive(at, answer)
		if believed := l.missed == 0; believed != c.believed {
			t.Errorf("%s: believed %t", c.sentence, believed)
		}
	}
}

func TestHeartbeatsBeforeAJoinDoNotCountAsMissed(t *testing.T) {
	outside, inside := steeringOf(edge1, []steering.Member{edge2}), steeringOf(edge1, []steering.Member{edge1, edge2})
	p := &prober{peers: map[netip.Addr]*liveness{edge2.Address: {missed: downAfter}, edge3.Address: {missed: downAfter}}}
	for _, c := range []struct {
		before, now steering.Steering
		down        int
	}{{outside, outside, 2}, {inside, inside, 2}, {outside, inside, 1}} {
		p.restartIfJoined(c.before, c.now)
		if _, down, _ := p.state(); len(down) != c.down {
			t.Errorf("after %v and %v, the peers %v are down", c.before.Epochs, c.now.Epochs, down)
		}
	}
}

func TestPaddedHeartbeatsFindTheSizeThatPasses(t *testing.T) {
	s := pathSize{full: 9000}
	for _, c := range []struct {
		sentence               string
		mtu, heartbeats, limit int
	}{
		{"all sizes pass", 9000, 40, 0},
		{"a burst of losses", 1500, narrowAfter, 0},
		{"its end", 9000, 8, 0},
		{"a switch port with a small MTU", 1500, 12, 1500},
		{"a smaller one", 1420, 40, 1400},
		{"a larger one", 1600, 4, 1592},
		{"the repair", 9000, 4, 0},
		{"a peer whose version rejects padding", 0, 40, 0},
	} {
		for i := range c.heartbeats {
			for _, size := range s.next(i%paddedEvery == 0) {
				if size <= c.mtu {
					s.receive(size)
				}
			}
		}
		if s.limit() != c.limit {
			t.Errorf("%s: the limit is %d, want %d", c.sentence, s.limit(), c.limit)
		}
	}
}

func TestUnansweredHeartbeatsAreRepeated(t *testing.T) {
	at := netip.MustParseAddr("127.0.0.1")
	p, err := newProber(at, false)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	d := &Datapath{prober: p}
	p.setPeers([]netip.Addr{at}, []uint32{1}, 7)
	for _, c := range []struct {
		sentence string
		lost     int    // repetitions before the reply
		late     uint32 // requests since the one that the reply belongs to
		age      uint32 // the age that the reply reports for the event loops, in ms
		serving  bool
	}{
		{"a prompt reply", 0, 0, 250, true},
		{"a reply to the last repetition", 9, 0, 0, true},
		{"a reply from a long queue", 9, 1, 0, true},
		{"a replayed reply", overdueAfter, downAfter + maxSlack, 0, false},
		{"stopped event loops", 0, 0, 2000, false},
		{"no workers", 0, 0, noAges, false},
	} {
		p.strain, p.peers[at].strain = 0, 0
		p.sendRequests()
		for range c.lost {
			if !p.repeatRequests() {
				t.Fatalf("%s: the request is not repeated", c.sentence)
			}
		}
		reply := p.request(p.peers[at].requests - c.late)
		reply[1] = heartbeatReply
		binary.BigEndian.PutUint32(reply[16:], c.age)
		p.receive(at, reply)
		if got := d.Heartbeats()[at].Serving; got != c.serving || got && p.repeatRequests() {
			t.Errorf("%s: serving is %t, with %+v", c.sentence, got, p.peers[at])
		}
	}
}

func TestAMemberThatIsSlowToApplyAJoinKeepsItsDatagrams(t *testing.T) {
	l := &liveness{}
	p := &prober{peers: map[netip.Addr]*liveness{edge2.Address: l}}
	p.restartIfJoined(steeringOf(edge1, []steering.Member{edge2}), steeringOf(edge1, []steering.Member{edge1, edge2}))
	for missed := 1; missed <= deadAfter; missed++ {
		l.countRequest(0)
		if _, down, _ := p.state(); (len(down) > 0) != (missed == deadAfter) {
			t.Fatalf("after %d heartbeats, the peers %v are down", missed, down)
		}
	}
}

// fullLink answers the heartbeats of four peers in simulated time, whose unit is repeatEvery.
type fullLink struct {
	datagramConn
	*prober
	random     *rand.Rand
	loss       float64 // in each direction
	delay, now int
	replies    map[int][]func() // by the time of their arrival
	bytes      int
}

func newFullLink(seed uint64) *fullLink {
	f := &fullLink{random: rand.New(rand.NewPCG(seed, 0)), replies: map[int][]func(){}}
	f.prober = &prober{conn: f, tags: []uint32{1}, peers: map[netip.Addr]*liveness{}}
	for i := range byte(4) {
		f.peers[netip.AddrFrom4([4]byte{10, 0, 0, i})] = &liveness{size: pathSize{full: 1560}}
	}
	return f
}

func (f *fullLink) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	f.bytes += outerHeaders(to.Addr()) + len(b)
	requestArrives := f.random.Float64() >= f.loss
	if requestArrives && f.random.Float64() >= f.loss {
		reply, due := slices.Clone(b), f.now+f.delay
		reply[1] = heartbeatReply
		f.replies[due] = append(f.replies[due], func() { f.receive(to.Addr(), reply) })
	}
	return len(b), nil
}

// run returns the longest time for which a peer was overdue.
func (f *fullLink) run(d time.Duration) (longest time.Duration) {
	overdue := map[*liveness]time.Duration{}
	for range d / repeatEvery {
		if f.now%int(heartbeatEvery/repeatEvery) == 0 {
			f.sendRequests()
		} else {
			f.repeatRequests()
		}
		for _, arrive := range f.replies[f.now] {
			arrive()
		}
		f.now++
		for _, l := range f.peers {
			overdue[l] += repeatEvery
			if !l.overdue() {
				overdue[l] = 0
			}
			longest = max(longest, overdue[l])
		}
	}
	return longest
}

func TestHeartbeatsNeitherFillAFullLinkNorTakeItForADeath(t *testing.T) {
	testenv.SkipIfShort(t)
	const fatal = 800 * time.Millisecond // package cluster declares a death after this time, unless a witness objects
	for seed := range uint64(50) {
		f := newFullLink(seed)
		f.run(time.Minute)
		atRest := f.bytes
		f.bytes, f.loss, f.delay = 0, 0.1+0.3*f.random.Float64(), 2+f.random.IntN(9)
		if longest := f.run(time.Minute); longest >= fatal || f.bytes > atRest {
			t.Errorf("seed %d: a peer was overdue for %v, and heartbeats took %d bytes instead of %d", seed, longest, f.bytes, atRest)
		}
		limit := 6500 * time.Millisecond
		if seed%2 == 0 {
			f.loss, f.delay, limit = 0, 0, time.Second
			f.run(5 * time.Second)
		}
		f.loss = 1
		if f.run(limit) < fatal {
			t.Errorf("seed %d: a loss of power is not found within %v", seed, limit)
		}
	}
}

func TestAStoppedSupervisorHoldsBackNoResetsIfItHasOnlyMissedADeath(t *testing.T) {
	drained := edge1
	drained.Weight = 0
	rest, dead := []steering.Member{edge1, edge2}, liveness{missed: deadAfter}
	for _, c := range []struct {
		sentence          string
		changes           [][]steering.Member
		removed           liveness
		supervised, holds bool
	}{
		{"a death", [][]steering.Member{rest}, dead, false, false},
		{"a death that is not certain yet", [][]steering.Member{rest}, liveness{missed: silentAfter}, false, true},
		{"a partition", [][]steering.Member{rest}, liveness{missed: deadAfter, vouched: 1}, false, true},
		{"a supervisor that runs", [][]steering.Member{rest}, dead, true, true},
		{"a death, and a drain that has ended", [][]steering.Member{rest, {drained, edge2}, rest}, dead, false, true},
	} {
		s := steeringOf(edge1, []steering.Member{edge1, edge2, edge3})
		stopped := &liveness{replied: true, view: viewOf(s), heartbeat: steering.Heartbeat{Supervised: c.supervised}}
		p := &prober{tags: []uint32{1}, peers: map[netip.Addr]*liveness{edge2.Address: stopped, edge3.Address: &c.removed}}
		p.rememberView(s)
		for _, members := range c.changes {
			s.Epochs = slices.Insert(s.Epochs, 0, steering.Epoch{Counter: s.Epochs[0].Counter + 1, Members: members})
			p.view = viewOf(s)
			p.rememberView(s)
		}
		here, _, _ := p.state()
		if there := p.requestTo(stopped)[1] == heartbeatRequest; here != c.holds || there != c.holds {
			t.Errorf("%s: this node holds back resets: %t; the peer does: %t", c.sentence, here, there)
		}
	}
}
