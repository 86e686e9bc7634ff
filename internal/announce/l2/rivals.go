package l2

import (
	"cmp"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Nodes that cannot gossip each assign a VIP to themselves, and so become rivals. To settle who holds it, a node sends
// hellos to the peers that do not gossip, and a peer that lives answers them. Like VRRP's advertisements (RFC 9568), hellos
// list the VIPs that the sender holds. The rules, which claims.contest applies, are:
//   - A node does not take a VIP that a rival holds, unless it has had fewer faults for preemptAfter.
//   - If two rivals hold a VIP, the one with fewer faults keeps it. Among equals, the fixed rank decides.
//   - A node does not yield to a rival that cannot hear it, unless it lacks an address: a switch may then drop its hellos.
//   - When the hellos no longer list a VIP, the loser takes it, unless the holder answers unicast probes. The holder's BPF
//     programs do that while its supervisor restarts.
const (
	helloEvery   = 500 * time.Millisecond
	helloMemory  = 4 * helloEvery          // how long the faults in a hello stay valid
	holdFor      = 1200 * time.Millisecond // how long its list of VIPs stays valid; one hello may be lost
	hellosAtOnce = 3                       // more recipients take turns, so that other frames get their share of maxQueued
	maxHolds     = 256                     // VIPs per hello, to fit an MTU of 1500; the loser probes for the others
)

// Standing is what the rest of the daemon knows about this node and its peers.
type Standing struct {
	Faults   uint64 // 0 for a healthy node, and greater for worse faults
	Unlinked bool   // the node gets no replies from its gateway, so it may receive nothing at all
	Peers    map[string]Contact
}

// Contact says how well this node reaches a peer.
type Contact int

// The kinds of contact.
const (
	Gossips      Contact = iota
	Unresponsive         // only heartbeats work
	Dead
)

// hello is a message between two nodes that have lost each other.
type hello struct {
	from   string
	faults uint64 // see Standing
	asks   bool   // the sender has lost the recipient; otherwise this hello is only an answer
	hears  bool   // the sender receives the recipient's hellos
	// yields changes when the sender gives up a VIP. Hosts may have cached the sender's MAC address, so the winner then
	// announces its VIPs.
	yields uint8
	holds  []uint32 // keyOf each VIP that the sender holds, sorted

	hasSource bool // the received frame came from an address other than 0.0.0.0
}

// keyOf shortens a VIP to four bytes. No two addresses of a family that differ only in their last 32 bits share a key.
func keyOf(vip netip.Addr) uint32 { return crc32.ChecksumIEEE(vip.AsSlice()) }

// recipient is a peer to greet, at one of its MAC addresses.
type recipient struct{ name, mac string }

// watch counts the unanswered probes for all VIPs of one holder, so that its death shows equally soon with any number of VIPs.
type watch struct {
	doubtAt    time.Time // when the last sign of life expires
	unanswered int
	silentAt   time.Time // when the answers are overdue
}

func (w watch) afterProbe(now time.Time) watch {
	if w.unanswered == 0 {
		w.silentAt = now.Add(probes * probeEvery)
	} else if w.unanswered < probes {
		w.silentAt = later(w.silentAt, now.Add(probeEvery))
	}
	w.unanswered++
	return w
}

func (w watch) needsProbe(now time.Time) bool { return w.unanswered < probes && !now.Before(w.doubtAt) }

func (w watch) isSilent(now time.Time) bool { return w.unanswered >= probes && !now.Before(w.silentAt) }

// rival is a peer that has sent a hello.
type rival struct {
	hello
	mac          string
	first, heard time.Time // the times of its first and last hello
}

func (r rival) isCurrent(now time.Time) bool { return now.Sub(r.heard) < helloMemory }

// rivals tracks the hellos of a node. The type uses no clock and no I/O.
type rivals struct {
	self     string
	rank     func(node string, vip netip.Addr) uint64
	standing Standing
	byName   map[string]rival
	watches  map[string]watch // by the name of the holder
	yields   uint8
	dueAt    time.Time // when to send the next hellos
	turn     int       // counts the hellos, to select the next recipient

	lacksAddress bool // the node's hellos come from 0.0.0.0
}

// hear records a hello, and reports whether its sender may have given up a VIP since its last one.
func (r *rivals) hear(h hello, mac string, now time.Time) (yielded bool) {
	// A node whose supervisor has just restarted is greeted too, but neither side has lost the other.
	if contact, isPeer := r.standing.Peers[h.from]; !isPeer || contact == Gossips && !h.asks && !r.has(h.from) {
		return false
	}
	before := r.byName[h.from]
	// A rival's new supervisor needs some seconds to find that it has lost this node. The conflict lasts meanwhile.
	h.asks = h.asks || before.asks && r.standing.Peers[h.from] == Dead
	r.byName[h.from] = rival{h, mac, cmp.Or(before.first, now), now}
	if !before.isCurrent(now) {
		r.dueAt = now
	}
	return h.yields != before.yields
}

// expire forgets silent rivals. One that has greeted for a while stays until gossip works again, because its supervisor
// may just be restarting. A stray or forged hello earns no such trust.
func (r *rivals) expire(now time.Time) {
	maps.DeleteFunc(r.byName, func(name string, v rival) bool {
		return !v.isCurrent(now) && (r.standing.Peers[name] == Gossips || v.heard.Sub(v.first) < helloMemory)
	})
	maps.DeleteFunc(r.watches, func(name string, _ watch) bool { return !r.has(name) && !r.hasLost(name) })
}

// nextRound returns the recipients of the next hellos. macs maps the MAC addresses of peers to their names.
func (r *rivals) nextRound(macs map[string]string, now time.Time) (round []recipient) {
	r.dueAt = now.Add(helloEvery)
	recipients := map[string]string{}
	for mac, name := range macs {
		if r.standing.Peers[name] != Gossips && !r.byName[name].isCurrent(now) && parseMAC(mac) != nil {
			recipients[mac] = name
		}
	}
	for name, v := range r.byName {
		if v.asks || r.standing.Peers[name] != Gossips {
			recipients[v.mac] = name
		}
	}
	sorted := slices.Sorted(maps.Keys(recipients))
	for i := range min(len(sorted), hellosAtOnce) {
		mac := sorted[(r.turn+i)%len(sorted)]
		round = append(round, recipient{recipients[mac], mac})
	}
	return round
}

// greet returns a hello, and passes the turn to the next recipient.
func (r *rivals) greet(to recipient, holds []uint32, now time.Time) output {
	r.turn++
	return output{to: parseMAC(to.mac), hello: &hello{
		from: r.self, faults: r.standing.Faults, asks: r.hasLost(to.name), hears: r.byName[to.name].isCurrent(now),
		yields: r.yields, holds: holds,
	}}
}

// holderOf returns the best rival that says that it holds the VIP, among those to which this node may yield.
func (r *rivals) holderOf(vip netip.Addr, now time.Time) (best rival, found bool) {
	for _, v := range r.byName {
		if _, holds := slices.BinarySearch(v.holds, keyOf(vip)); !holds || now.Sub(v.heard) >= holdFor || !r.mayYieldTo(v) {
			continue
		}
		if !found || r.beats(v, best.from, best.faults, vip) {
			best, found = v, true
		}
	}
	return best, found
}

// mayYieldTo rules out a rival that receives nothing. If this node lacks an address, the switch may be to blame instead,
// unless it has just passed the rival's own hello from 0.0.0.0.
func (r *rivals) mayYieldTo(v rival) bool {
	return v.hears || r.lacksAddress && v.hasSource && v.faults <= r.standing.Faults
}

// beats reports whether v has a better right to the VIP than the node with this name and these faults.
func (r *rivals) beats(v rival, name string, faults uint64, vip netip.Addr) bool {
	return v.faults < faults || v.faults == faults && r.rank(v.from, vip) > r.rank(name, vip)
}

func (r *rivals) has(name string) bool {
	_, has := r.byName[name]
	return has
}

// hasLost reports whether this node divides the VIPs without the peer.
func (r *rivals) hasLost(name string) bool {
	contact := r.standing.Peers[name]
	return contact == Dead || contact == Unresponsive && r.byName[name].asks
}

// missesPeer reports whether a lost peer might hold VIPs without this node being able to tell.
func (r *rivals) missesPeer(now time.Time) bool { return r.missedPeer(now) != "" }

// missedPeer returns one of the lost peers that send no hellos, or "".
func (r *rivals) missedPeer(now time.Time) string {
	for name := range r.standing.Peers {
		if r.hasLost(name) && !r.byName[name].isCurrent(now) {
			return name
		}
	}
	return ""
}

// isSplit reports whether some peer may be dividing the VIPs on its own.
func (r *rivals) isSplit(now time.Time) bool { return len(r.byName) > 0 || r.missesPeer(now) }

// asking returns the sorted names of the rivals that have lost this node.
func (r *rivals) asking() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.byName)), func(name string) bool { return !r.byName[name].asks })
}

// nameOf returns the rival with this MAC address, or "".
func (r *rivals) nameOf(mac string) string {
	for name, v := range r.byName {
		if v.mac == mac {
			return name
		}
	}
	return ""
}

// losesTo reports whether this node must yield if it and the peer both hold the VIP.
func (r *rivals) losesTo(name string, vip netip.Addr, now time.Time) bool {
	v := r.byName[name]
	if !v.isCurrent(now) { // a switch may filter hellos, and then only the rank is known to both
		return r.hasLost(name) && r.rank(name, vip) > r.rank(r.self, vip)
	}
	return r.mayYieldTo(v) && r.beats(v, r.self, r.standing.Faults, vip)
}

// whyHolds returns steering.Rival.Reason.
func (r *rivals) whyHolds(name string, now time.Time) string {
	switch v := r.byName[name]; {
	case !v.isCurrent(now):
		return "still answers, but does not report its faults"
	case v.faults < r.standing.Faults:
		return "is fitter to serve"
	case v.faults > r.standing.Faults:
		return "is less fit to serve, so it is about to lose the VIP"
	}
	return "is equally fit to serve"
}

func (r *rivals) isHealthierThan(name string, now time.Time) bool {
	v := r.byName[name]
	return v.isCurrent(now) && r.standing.Faults < v.faults
}
