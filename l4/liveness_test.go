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
// while the partition may still heal, and no longer.
func TestRowsConvergeWhileAPeerMayBeCutOff(t *testing.T) {
	at := netip.MustParseAddr("10.0.0.2")
	for _, c := range []struct {
		sentence string
		cut      time.Duration // time without replies
		most     time.Duration // bound for the time in which rows converge
		least    time.Duration
	}{
		{"an answer that is late", heartbeatEvery, 0, 0},
		{"a partition of 10 s", 10 * time.Second, 13 * time.Second, 11 * time.Second},
		{"a death", time.Minute, 16 * time.Second, 14 * time.Second},
	} {
		l := &liveness{replied: true}
		p := &prober{peers: map[netip.Addr]*liveness{at: l}}
		var u convergence
		var n bpf.Node
		begin := uint64(time.Hour)
		held := []time.Duration{}
		for since := time.Duration(0); since < 2*time.Minute; since += heartbeatEvery {
			now := begin + uint64(since)
			l.missed++
			if since >= c.cut {
				l.missed = 0 // the reply arrives before the next request
			}
			if since == 3*time.Second && c.cut > since {
				u.beginTransition(&n, now) // its peers agree on epochs without it
			}
			reason, _, _ := p.state()
			u.extend(&n, reason, now)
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
		if u.since != 0 {
			t.Errorf("%s: a later change would not be held for", c.sentence)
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
