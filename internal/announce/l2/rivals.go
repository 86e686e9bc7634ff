package l2

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"
)

// Nodes that cannot gossip each assign a VIP to themselves, and so become rivals. To settle who holds it, a node sends
// hellos to the peers that it has declared dead, and a peer that lives answers them. Planned changes declare no node
// dead, so they involve none of this. The rules, which claims.contest applies, are:
//   - A node does not take a VIP from a rival that answers probes, unless it has had fewer faults for preemptAfter.
//   - If two rivals hold a VIP, the one with fewer faults keeps it. Among equals, the fixed rank decides.
//   - A node does not yield to a rival that cannot hear it.
const (
	helloEvery   = 500 * time.Millisecond
	helloMemory  = 4 * helloEvery // how long the contents of a hello stay valid
	hellosAtOnce = 4              // switches limit the rate of ARP frames, so more recipients take turns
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
}

// greeting is a hello with its recipient.
type greeting struct {
	hello
	to net.HardwareAddr
}

// rival is a peer that has sent a hello.
type rival struct {
	hello
	mac   string
	heard time.Time
}

func (r rival) isCurrent(now time.Time) bool { return now.Sub(r.heard) < helloMemory }

// rivals tracks the hellos of a node. The type uses no clock and no I/O.
type rivals struct {
	self     string
	rank     func(node string, vip netip.Addr) uint64
	standing Standing
	byName   map[string]rival
	yields   uint8
	dueAt    time.Time // when to send the next hellos
	turn     int       // counts the hellos, to select the next recipient
}

// hear records a hello, and reports whether its sender may have given up a VIP since its last one.
func (r *rivals) hear(h hello, mac string, now time.Time) (yielded bool) {
	if _, isPeer := r.standing.Peers[h.from]; !isPeer {
		return false
	}
	before := r.byName[h.from]
	r.byName[h.from] = rival{h, mac, now}
	if !before.isCurrent(now) {
		r.dueAt = now
	}
	return h.yields != before.yields
}

// step returns the next round of hellos. macs maps the MAC addresses of peers to their names.
func (r *rivals) step(macs map[string]string, now time.Time) (due []greeting) {
	r.dueAt = now.Add(helloEvery)
	// A silent rival stays one until gossip works again, because its supervisor may just be restarting.
	maps.DeleteFunc(r.byName, func(name string, v rival) bool { return !v.isCurrent(now) && r.standing.Peers[name] == Gossips })
	recipients := map[string]string{}
	for mac, name := range macs {
		if r.hasLost(name) && !r.byName[name].isCurrent(now) {
			recipients[mac] = name
		}
	}
	for name, v := range r.byName {
		if v.asks || r.hasLost(name) {
			recipients[v.mac] = name
		}
	}
	sorted := slices.Sorted(maps.Keys(recipients))
	for range min(len(sorted), hellosAtOnce) {
		r.turn++
		mac := sorted[r.turn%len(sorted)]
		name := recipients[mac]
		h := hello{from: r.self, faults: r.standing.Faults, asks: r.hasLost(name), hears: r.byName[name].isCurrent(now), yields: r.yields}
		if to, err := net.ParseMAC(mac); err == nil && len(to) == linkSize {
			due = append(due, greeting{h, to})
		}
	}
	return due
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
	switch {
	case !v.isCurrent(now): // a switch may filter hellos, and then only the rank is known to both
		return r.hasLost(name) && r.rank(name, vip) > r.rank(r.self, vip)
	case !v.hears:
		return false
	case v.faults != r.standing.Faults:
		return v.faults < r.standing.Faults
	}
	return r.rank(name, vip) > r.rank(r.self, vip)
}

// losesToAny reports whether losesTo holds for some current rival.
func (r *rivals) losesToAny(vip netip.Addr, now time.Time) bool {
	for name, v := range r.byName {
		if v.isCurrent(now) && r.losesTo(name, vip, now) {
			return true
		}
	}
	return false
}

func (r *rivals) isHealthierThan(name string, now time.Time) bool {
	v := r.byName[name]
	return v.isCurrent(now) && r.standing.Faults < v.faults
}
