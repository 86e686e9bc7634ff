package l2

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/steering"
)

const (
	probes     = 3 // unanswered probes before the node claims a VIP
	probeEvery = 150 * time.Millisecond
	// retryAfter is the pause before probing again for an address that a foreign host is using.
	retryAfter = 2 * time.Second
	// yieldFor is how long a node keeps replying after another node became the owner. This period covers the new
	// owner's probing, so that some node replies at all times.
	yieldFor      = 2 * time.Second
	announceEvery = time.Minute
	// If a foreign host also replies for a VIP, this node defends the VIP by announcing it again. defendEvery is the
	// pause between those announcements (RFC 5227, section 2.4).
	defendEvery = 10 * time.Second
	forgetAfter = 2 * time.Minute // a conflict ends once the foreign host has been silent for this long
)

const conflictEvent = "vip.conflict"

// pauses are the delays between the announcements of a newly claimed VIP. One announcement is not enough: the frame may
// be lost, or the VIP's previous owner may still be replying to lookups.
//
// The first two pauses outlast a previous owner that has died, whose BPF programs keep replying briefly
// (LOOPS_FAILED_AFTER in bpf/resolve.h). The last pause outlasts a previous owner that is still alive.
var pauses = []time.Duration{500 * time.Millisecond, 500 * time.Millisecond, yieldFor}

// claims decides for which VIPs this node probes, replies and sends announcements. The type uses no clock and no I/O.
type claims struct {
	byVIP      map[netip.Addr]*claim
	assignment steering.Assignment
	events     []lb.Event // not reported yet
	unlinked   bool       // no interface has a link, so probes prove nothing
}

type claim struct {
	state     steering.ClaimState
	dueAt     time.Time // when to send the next frame, or when the state ends
	sent      int       // probes or announcements in this state
	announced time.Time // the last announcement

	foreign  string    // MAC address of a foreign host that replies
	heard    time.Time // when the foreign host last replied
	reported bool
}

// output is a frame to send about a VIP: a probe or an announcement.
type output struct {
	vip   netip.Addr
	probe bool
}

// newClaims starts with the VIPs in held, for which an earlier process was already replying.
func newClaims(held []netip.Addr, now time.Time) *claims {
	c := &claims{byVIP: map[netip.Addr]*claim{}}
	for _, vip := range held {
		// Do not announce the VIP right away. claims.assign does that when the cluster's assignment arrives.
		c.byVIP[vip] = &claim{state: steering.ClaimReplying, dueAt: now.Add(announceEvery)}
	}
	return c
}

// assign updates the claims to match the VIPs that the cluster now assigns to this node.
func (c *claims) assign(a steering.Assignment, now time.Time) {
	again := a.Epoch != c.assignment.Epoch
	c.assignment = a
	for _, vip := range a.VIPs {
		one := c.byVIP[vip]
		switch {
		case one == nil && slices.Contains(a.Inherited, vip):
			c.byVIP[vip] = &claim{state: steering.ClaimProbing, dueAt: now, sent: probes}
		case one == nil:
			c.byVIP[vip] = &claim{state: steering.ClaimProbing, dueAt: now}
		case one.state == steering.ClaimYielding || one.state == steering.ClaimReplying && again:
			one.state, one.dueAt, one.sent = steering.ClaimReplying, now, 0
		}
	}
	for vip, one := range c.byVIP {
		if a.Peers[one.foreign] != "" { // the host turned out to be a node whose gossip record arrived late
			one.foreign, one.reported = "", false
		}
		switch {
		case slices.Contains(a.VIPs, vip) || one.state == steering.ClaimYielding:
		case one.state == steering.ClaimReplying:
			one.state, one.dueAt = steering.ClaimYielding, now.Add(yieldFor)
		default:
			delete(c.byVIP, vip)
		}
	}
}

// relink handles a change of the links or their MAC addresses. Probes and announcements begin again, because hosts may
// have missed the earlier frames.
func (c *claims) relink(linked bool, now time.Time) {
	c.unlinked = !linked
	for _, one := range c.byVIP {
		if one.state != steering.ClaimYielding {
			one.dueAt, one.sent = now, 0
		}
	}
}

// hear handles a message from another host that is using a VIP's address.
func (c *claims) hear(m message, now time.Time) {
	one, mac := c.byVIP[m.vip], m.mac.String()
	switch {
	case one == nil || one.state == steering.ClaimYielding:
	case c.assignment.Peers[mac] != "":
		// Announce the VIP again, because hosts may have cached the other host's MAC address.
		if one.state == steering.ClaimReplying {
			one.dueAt = earlier(one.dueAt, now.Add(time.Second))
		}
	case one.state == steering.ClaimReplying:
		one.foreign, one.heard = mac, now
		one.dueAt = earlier(one.dueAt, later(now, one.announced.Add(defendEvery)))
		c.reportConflict(m.vip, one, "also replies for it")
	default:
		// An unknown host is using the VIP. It could be another node of the cluster, because just after a start, this
		// node does not know their MAC addresses. So report a conflict only if the host also answers a later probe.
		if again := one.foreign == mac && now.Sub(one.heard) >= retryAfter; again {
			c.reportConflict(m.vip, one, "has the address, so this node does not reply for it")
		} else if one.foreign == mac && !one.reported {
			return
		}
		one.foreign, one.heard = mac, now
		one.state, one.dueAt, one.sent = steering.ClaimConflict, now.Add(retryAfter), 0
	}
}

func (c *claims) reportConflict(vip netip.Addr, one *claim, does string) {
	if !one.reported {
		one.reported = true
		c.events = append(c.events, lb.Event{Kind: conflictEvent, Subject: vip.String(), Detail: "the host " + one.foreign + " " + does})
	}
}

// step returns the frames that are due, and the time of the next step.
func (c *claims) step(now time.Time) (due []output, next time.Time) {
	next = now.Add(announceEvery)
	for _, vip := range slices.SortedFunc(maps.Keys(c.byVIP), netip.Addr.Compare) {
		one := c.byVIP[vip]
		if !now.Before(one.dueAt) {
			due = append(due, c.advance(vip, one, now)...)
		}
		next = earlier(next, one.dueAt)
	}
	return due, next
}

// advance takes the next step of a claim.
func (c *claims) advance(vip netip.Addr, one *claim, now time.Time) []output {
	switch {
	case one.state == steering.ClaimYielding:
		delete(c.byVIP, vip)
		c.events = append(c.events,
			lb.Event{Kind: "vip.released", Subject: vip.String(), Detail: "another node replies to ARP and neighbour discovery"})
		return nil
	case c.unlinked:
		one.dueAt = now.Add(announceEvery) // wait; claims.relink reschedules the claim when a link comes back
		return nil
	case one.state != steering.ClaimReplying && one.sent < probes:
		one.sent, one.dueAt = one.sent+1, now.Add(probeEvery)
		return []output{{vip, true}}
	case one.state != steering.ClaimReplying:
		*one = claim{state: steering.ClaimReplying}
		c.events = append(c.events,
			lb.Event{Kind: "vip.claimed", Subject: vip.String(), Detail: "this node replies to ARP and neighbour discovery"})
	case one.foreign != "" && now.Sub(one.heard) >= forgetAfter:
		one.foreign, one.reported = "", false
	}
	pause := announceEvery
	if one.sent < len(pauses) {
		pause = pauses[one.sent]
	}
	one.sent, one.announced, one.dueAt = one.sent+1, now, now.Add(pause)
	return []output{{vip, false}}
}

// replying returns the VIPs for which this node replies.
func (c *claims) replying() (vips []netip.Addr) {
	for vip, one := range c.byVIP {
		if one.state == steering.ClaimReplying || one.state == steering.ClaimYielding {
			vips = append(vips, vip)
		}
	}
	slices.SortFunc(vips, netip.Addr.Compare)
	return vips
}

// list returns the claims for the status, sorted by VIP.
func (c *claims) list() []steering.Claim {
	var all []steering.Claim
	for vip, one := range c.byVIP {
		l := steering.Claim{VIP: vip, State: one.state}
		if one.reported {
			l.MAC = one.foreign
		} else if one.state == steering.ClaimConflict {
			l.State = steering.ClaimProbing
		}
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b steering.Claim) int { return a.VIP.Compare(b.VIP) })
	return all
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
