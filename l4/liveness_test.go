package l4

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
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
			t.Errorf("%s: held from %v to %v at %d of the moments between, want to the end between %v and %v", c.sentence, held[0], last, len(held), c.least, c.most)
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
		age      uint32 // of the event loops, in ms
		serving  bool
	}{
		{"a prompt reply", 0, 0, 250, true},
		{"a reply to the last repetition", 9, 0, 0, true},
		{"a reply from a long queue", 9, 1, 0, true},
		{"a replayed reply", overdueAfter, downAfter, 0, false},
		{"stopped event loops", 0, 0, 2000, false},
		{"no workers", 0, 0, noHeartbeat, false},
	} {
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
		if got := d.Heartbeats()[at]; got != c.serving || got && p.repeatRequests() {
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
