package l2

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

var (
	vip     = netip.MustParseAddr("192.0.2.10")
	foreign = net.HardwareAddr{2, 0, 0, 0, 0, 0x99}
	peer    = net.HardwareAddr{2, 0, 0, 0, 0, 2}

	ownAddress = netip.MustParseAddr("192.0.2.1")
)

// A trial runs claims against a clock, and records what they send.
type trial struct {
	*claims
	now time.Time
	log []string // "450ms announce"

	frames   []sentFrame
	isCached bool // the host is gone, but the switch answers broadcasts in its name
}

type sentFrame struct {
	output
	at time.Time
}

func newTrial(held ...netip.Addr) *trial {
	start := time.Unix(0, 0)
	return &trial{claims: newClaims(Options{Held: held}, start), now: start}
}

func (r *trial) assigned(epoch uint64, vips ...netip.Addr) {
	r.assign(steering.Assignment{VIPs: vips, Epoch: epoch, Peers: map[string]string{peer.String(): "edge-2"}}, r.now)
}

// run takes all steps that are due within a duration. A host that has the address replies to
// probes.
func (r *trial) run(d time.Duration, host net.HardwareAddr) {
	for end := r.now.Add(d); ; {
		due, next := r.step(r.now)
		if slices.ContainsFunc(due, output.announces) {
			r.log = append(r.log, fmt.Sprint(r.now.Sub(time.Unix(0, 0)), " announce"))
		}
		for _, o := range due {
			r.frames = append(r.frames, sentFrame{o, r.now})
			if o.probe && host != nil && (o.to == nil || !r.isCached && slices.Equal(o.to, host)) {
				r.hear(message{vip: o.vip, mac: host}, r.now)
			}
		}
		for _, e := range r.events {
			r.log = append(r.log, fmt.Sprint(r.now.Sub(time.Unix(0, 0)), " ", e.Kind))
		}
		r.events = nil
		if len(due) > 0 && host != nil {
			continue // hear changed the time of the next step
		}
		if next.After(end) {
			r.now = end
			return
		}
		r.now = next
	}
}

func (r *trial) expect(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(r.log, want) {
		t.Errorf("got\n\t%s\nwant\n\t%s", strings.Join(r.log, "\n\t"), strings.Join(want, "\n\t"))
	}
	r.log = nil
}

func TestAVIPIsClaimedAfterProbesWithoutAReply(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(400*time.Millisecond, nil)
	if r.replying() != nil {
		t.Error("the node replies before its probes are over")
	}
	r.run(time.Minute, nil)
	r.expect(t, "450ms announce", "450ms vip.claimed", "950ms announce", "1.45s announce", "3.45s announce",
		"7.45s announce", "15.45s announce", "31.45s announce")
	r.run(70*time.Second, nil)
	r.expect(t, "1m3.45s announce", "2m3.45s announce")
}

func TestANodeRepliesWhileAnotherOneTakesOver(t *testing.T) {
	r := newTrial(vip) // since an earlier process
	r.assigned(1, vip)
	r.run(10*time.Second, nil)
	r.expect(t, "0s announce", "500ms announce", "1s announce", "3s announce", "7s announce")
	r.assigned(2)
	r.run(time.Second, nil)
	if !slices.Equal(r.replying(), []netip.Addr{vip}) {
		t.Error("the node stopped before the next owner has probed")
	}
	r.run(5*time.Second, nil)
	r.expect(t, "12s vip.released")
	if r.replying() != nil || r.list(r.now) != nil {
		t.Errorf("the node still has %v", r.list(r.now))
	}
}

func TestTheOwnerAnnouncesAgainWhenTheMembersChange(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(10*time.Second, nil)
	r.log = nil
	r.assigned(2, vip) // a partition has healed
	r.run(5*time.Second, nil)
	r.expect(t, "10s announce", "10.5s announce", "11s announce", "13s announce")
	r.hear(message{vip: vip, mac: peer}, r.now) // with the epoch of before
	r.run(5*time.Second, nil)
	r.expect(t, "16.5s announce")
}

func TestTheAddressOfAForeignHostIsNotClaimed(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(time.Second, foreign)
	if l := r.list(r.now); len(l) != 1 || l[0].State != steering.ClaimProbing || l[0].MAC != "" {
		t.Errorf("one reply may come from a node whose MAC address is not known yet, but the node reports %v", l)
	}
	r.run(20*time.Second, foreign)
	r.expect(t, "2s vip.conflict")
	if l := r.list(r.now); len(l) != 1 || l[0].State != steering.ClaimConflict || l[0].MAC != foreign.String() || r.replying() != nil {
		t.Errorf("the node reports %v and replies for %v", l, r.replying())
	}
	r.run(5*time.Second, nil) // keepalived was stopped
	r.expect(t, "22.6s announce", "22.6s vip.claimed", "23.1s announce", "23.6s announce", "25.6s announce")
	if l := r.list(r.now); l[0].MAC != "" {
		t.Errorf("the conflict is over, but the node reports %v", l)
	}
}

func TestAVIPOfAnotherNodeIsTakenOverAtOnce(t *testing.T) {
	r := newTrial()
	r.assign(steering.Assignment{VIPs: []netip.Addr{vip}, Inherited: []netip.Addr{vip}, Epoch: 1}, r.now)
	r.run(400*time.Millisecond, nil)
	r.expect(t, "0s announce", "0s vip.claimed")
}

func TestRepliesOfPeersAreNoConflict(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(500*time.Millisecond, peer)
	r.expect(t, "450ms announce", "450ms vip.claimed")
}

func TestAClaimedVIPIsDefendedAtALimitedRate(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(20*time.Second, nil)
	r.log = nil
	for range 90 { // another host announces the address all the time
		r.hear(message{vip: vip, mac: foreign}, r.now)
		r.run(200*time.Millisecond, nil)
	}
	r.expect(t, "20s announce", "20s vip.conflict", "30s announce")
	if l := r.list(r.now); l[0].State != steering.ClaimReplying || l[0].MAC != foreign.String() {
		t.Errorf("the node reports %v", l)
	}
	r.run(5*time.Minute, nil)
	if l := r.list(r.now); l[0].MAC != "" {
		t.Errorf("the other host was silent for 5 minutes, but the node reports %v", l)
	}
}

func TestProbesAndAnnouncementsWaitForALink(t *testing.T) {
	r := newTrial()
	r.relink(false, r.now)
	r.assigned(1, vip)
	r.run(10*time.Second, nil)
	r.expect(t)
	r.relink(true, r.now)
	r.run(10*time.Second, nil)
	r.expect(t, "10.45s announce", "10.45s vip.claimed", "10.95s announce", "11.45s announce", "13.45s announce", "17.45s announce")
	r.relink(true, r.now) // with another MAC address
	r.run(10*time.Second, nil)
	r.expect(t, "20s announce", "20.5s announce", "21s announce", "23s announce", "27s announce")
}

func TestAnAnnouncerWithoutALinkClaimsNothing(t *testing.T) {
	a := Open(Options{Interfaces: []string{"missing0"}, ReplyFor: func(map[int][]netip.Addr) error { return nil }})
	defer a.close()
	r := &trial{claims: a.claims, now: time.Now()}
	r.assigned(1, vip)
	r.run(10*time.Second, nil)
	r.expect(t)
}

func TestAConflictEndsWhenTheHostTurnsOutToBeANode(t *testing.T) {
	r := newTrial()
	r.assign(steering.Assignment{VIPs: []netip.Addr{vip}, Epoch: 1}, r.now) // before the nodes have met
	r.run(time.Second, nil)
	r.hear(message{vip: vip, mac: peer}, r.now)
	r.assigned(2, vip)
	if l := r.list(r.now); l[0].State != steering.ClaimReplying || l[0].MAC != "" {
		t.Errorf("the node reports %v", l)
	}
}

func TestHellosDrawAnnouncementsAtALimitedRate(t *testing.T) {
	r := newTrial()
	r.rivals.rank = func(string, netip.Addr) uint64 { return 0 }
	r.stand(Standing{Peers: map[string]Contact{"edge-2": Gossips}}, r.now)
	r.assigned(1, vip)
	r.run(20*time.Second, nil)
	r.log = nil
	for i := range uint8(15) {
		r.hearHello(hello{from: "edge-2", asks: true, yields: i + 1}, peer.String(), r.now)
		r.run(100*time.Millisecond, nil)
	}
	r.run(10*time.Second, nil)
	r.expect(t, "20s announce", "21s announce", "22s announce")
}

func TestAnAnswerFromTheCacheOfASwitchProvesNoForeignHost(t *testing.T) {
	r := newTrial()
	r.isCached = true
	r.assigned(1, vip)
	r.run(3*time.Second, foreign)
	r.expect(t, "2.6s announce", "2.6s vip.claimed")
}

func TestAnAddressThatMovesBetweenForeignHostsIsNotClaimed(t *testing.T) {
	r := newTrial()
	r.assigned(1, vip)
	r.run(5*time.Second, foreign)
	r.run(time.Minute, net.HardwareAddr{2, 0, 0, 0, 0, 0x98})
	r.expect(t, "2s vip.conflict")
}

func consecutiveVIPs(count int) []netip.Addr {
	vips := []netip.Addr{vip}
	for i := range count - 1 {
		vips = append(vips, vips[i].Next())
	}
	return vips
}

func (r *trial) expectPaced(t *testing.T) {
	t.Helper()
	for i := 10; i < len(r.frames); i++ {
		if r.frames[i].at.Sub(r.frames[i-10].at) < time.Second {
			t.Fatalf("frame %d is the eleventh within a second", i)
		}
	}
}

func TestAnyNumberOfNewVIPsIsProbedAtALimitedRate(t *testing.T) {
	for _, count := range []int{3, 13, 40, 200} {
		for _, host := range []net.HardwareAddr{nil, foreign} {
			r, want := newTrial(), count
			if host != nil {
				want = 0
			}
			r.assigned(1, consecutiveVIPs(count)...)
			r.run(time.Duration(4+count/8)*time.Second, host)
			r.expectPaced(t)
			if got := len(r.replying()); got != want {
				t.Errorf("beside the host %q, the node replies for %d of %d VIPs", host, got, count)
			}
		}
	}
}

func TestVIPsThatWereInheritedWithoutALinkAreProbedAtALimitedRate(t *testing.T) {
	r, vips := newTrial(), consecutiveVIPs(40)
	r.relink(false, r.now)
	r.assign(steering.Assignment{VIPs: vips, Inherited: vips}, r.now)
	r.run(time.Second, nil)
	r.relink(true, r.now)
	r.run(10*time.Second, nil)
	r.expectPaced(t)
	if got := len(r.replying()); got != len(vips) {
		t.Errorf("the node replies for %d VIPs", got)
	}
}

func TestAFailoverIsAnnouncedAtOnceAndRepeatedAtALimitedRate(t *testing.T) {
	r, vips := newTrial(), consecutiveVIPs(40)
	r.stand(Standing{Peers: map[string]Contact{"edge-2": Dead}}, r.now)
	r.assign(steering.Assignment{VIPs: vips, Inherited: vips, Peers: map[string]string{peer.String(): "edge-2"}}, r.now)
	r.run(objectWithin, nil)
	if len(r.frames) != 1+len(vips) || r.frames[0].hello == nil {
		t.Fatalf("the first %d frames are not a hello and an announcement for each VIP", len(r.frames))
	}
	r.frames = nil
	r.run(10*time.Second, nil)
	hellos, repeated := 0, map[netip.Addr]bool{}
	r.expectPaced(t)
	for _, f := range r.frames {
		if f.hello != nil {
			hellos++
		} else if f.asReply {
			repeated[f.vip] = true
		}
	}
	if hellos != 20 || len(repeated) != len(vips) {
		t.Errorf("in 10 s, the node sent %d hellos and repeated %d VIPs", hellos, len(repeated))
	}
}

func TestProbesDoNotWaitForTheRepeatsOfManyVIPs(t *testing.T) {
	r, vips := newTrial(), consecutiveVIPs(153)
	r.assign(steering.Assignment{VIPs: vips, Inherited: vips[3:]}, r.now)
	r.run(30*time.Second, foreign)
	if r.repliesFor(vip) {
		t.Fatal("the node replies beside the foreign host")
	}
	r.run(7*time.Second, nil)
	if got := len(r.replying()); got != len(vips) {
		t.Errorf("7 s after the foreign host has left, the node replies for %d of %d VIPs", got, len(vips))
	}
}

func TestRepeatsContinueWhileAForeignHostHasManyVIPs(t *testing.T) {
	r, vips := newTrial(), consecutiveVIPs(41)
	r.assign(steering.Assignment{VIPs: vips, Inherited: vips[:1]}, r.now)
	r.run(time.Second, foreign)
	r.frames = nil
	r.run(7*time.Second, foreign)
	if !slices.ContainsFunc(r.frames, sentFrame.announces) {
		t.Error("the probes leave no room for a repeat")
	}
}

func TestALateRepeatWaitsForTheFirstAnnouncementsOfADeafPeer(t *testing.T) {
	vip, peer, now := netip.MustParseAddr("192.0.2.1"), parseMAC("02:00:00:00:00:02"), time.Now()
	const soon = 300 * time.Millisecond
	for sent, want := range map[int]time.Duration{1: soon, 3: soon, 4: correctAfter} {
		c := newClaims(Options{}, now)
		c.assignment.Peers = map[string]string{peer.String(): "deaf"}
		c.byVIP[vip] = &claim{state: steering.ClaimReplying, sent: sent, dueAt: now.Add(soon)}
		c.hear(message{vip: vip, mac: peer}, now)
		c.hear(message{vip: vip, mac: peer}, now.Add(soon/2))
		if got := c.byVIP[vip].dueAt.Sub(now); got != want {
			t.Errorf("after %d announcements, the next is due in %v, want %v", sent, got, want)
		}
	}
}

// The foreign host may be a node whose name this one has copied. Its peers then look like rivals here.
func TestARivalDoesNotMakeANodeForgetAForeignHost(t *testing.T) {
	r := newTrial()
	r.stand(Standing{Peers: map[string]Contact{"edge-2": Dead}}, r.now)
	r.assigned(1, vip)
	hearRival := func(host net.HardwareAddr) {
		for range 8 {
			r.hearHello(hello{from: "edge-2", asks: true, hears: true, holds: []uint32{keyOf(vip)}}, peer.String(), r.now)
			r.run(helloEvery, host)
		}
	}
	r.run(5*time.Second, foreign)
	hearRival(foreign)
	r.run(time.Minute, foreign)
	if slices.ContainsFunc(r.frames, sentFrame.announces) {
		t.Fatal("the node took the VIP from the foreign host after the rival had let go")
	}
	hearRival(nil)
	if slices.ContainsFunc(r.frames, sentFrame.announces) {
		t.Error("the node took the VIP from the rival after the foreign host had left")
	}
}
