package cluster

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// Parameters of the rules for creating epochs. The rules use only differences between readings of one monotonic clock,
// so wall clocks have no effect.
const (
	maxEpochs = 32 // epochs kept
	// removalStep staggers the removal of a dead member. Each live member waits this much longer than the one before
	// it.
	removalStep  = 300 * time.Millisecond
	appearWithin = 10 * time.Second // how long to wait for a sign of life from a newly listed member
	// joinWait is the longest that this node delays joining while a member is unresponsive. That member's supervisor
	// may be hanging, in which case systemd's watchdog restarts it after 60 s.
	joinWait   = 90 * time.Second
	burst      = 8           // epochs that a node may create in a row
	refill     = time.Second // interval between epochs once the burst is used up
	maxMembers = 4096        // members of an epoch
	maxName    = 128         // bytes of a member's name
	maxWeight  = 1 << 16     // largest weight of a member
)

// view is what this node knows about the cluster, together with the rules for creating epochs and merging other nodes'
// epochs. A view uses neither a clock nor the network, so the same calls always produce the same view.
//
// Invariant: the epochs are sorted strictly newest first, and there are at most maxEpochs of them.
type view struct {
	self     steering.Member // this node, with the weight that it wants in the next epoch
	ready    bool            // this node can serve traffic
	synced   bool            // the cluster's epochs have arrived, or no peer responds
	leaving  bool
	excluded bool // see Cluster.Excluded

	// seed is the seed of the flow hash. Until seedAgreed is set, the seed is derived from this node's first cluster
	// key, and a peer's seed may replace it.
	seed       [16]byte
	seedAgreed bool

	epochs []steering.Epoch
	peers  map[string]peer      // all other nodes that gossip has reported
	absent map[string]time.Time // when to remove each member of the current epoch that is not alive
	noted  steering.Epoch       // the epoch for which the `absent` map was computed

	unlisted time.Time // when this node began waiting to join; zero if it is not waiting

	created   int // how much of the rate limit's burst is used up (see view.budget)
	filled    time.Time
	forgotten uint64
	unwanted  map[uint64]bool // digests of epochs that are no longer in use
}

// peer is another node as gossip last reported it.
type peer struct {
	steering.Member
	state  api.PeerState
	ready  bool
	view   uint16 // digest of the peer's epochs (steering.View)
	gossip netip.AddrPort
	since  time.Time

	evidence      // the observations from which the state field is derived
	recalled bool // restored from the state file, and not met since this node restarted
}

func (p peer) alive() bool { return p.state == api.PeerAlive }

// isPaused reports whether the peer is serving while its supervisor is not running. Such a peer cannot rejoin by itself
// if it is wrongly removed.
func (p peer) isPaused() bool {
	return p.state == api.PeerUnresponsive && p.beating && !p.heartbeat.Supervised
}

// unmet reports whether the peer's fate is still unknown after this node's restart. Such a peer was loaded from the
// state file. Gossip has not reached it yet, and heartbeats have not shown it to be dead.
func (p peer) unmet() bool { return p.recalled && !p.lost() }

func newView(self steering.Member) *view {
	return &view{self: self, peers: map[string]peer{}, absent: map[string]time.Time{}}
}

// current returns the newest epoch, or the zero value.
func (v *view) current() steering.Epoch {
	if len(v.epochs) == 0 {
		return steering.Epoch{}
	}
	return v.epochs[0]
}

// merge adds epochs to the view, and returns those that were not known before.
//
// Two different epochs can have the same counter and origin, if their creator lost its state in between. Every node
// then keeps the one with the greater digest.
func (v *view) merge(epochs []steering.Epoch) (learnt []steering.Epoch) {
	for _, e := range epochs {
		if !v.wants(e) {
			continue
		}
		i, found := slices.BinarySearchFunc(v.epochs, e, func(a, b steering.Epoch) int { return b.Compare(a) })
		switch {
		case found && v.epochs[i].Digest() >= e.Digest():
			continue
		case found:
			v.epochs = slices.Clone(v.epochs) // callers may hold the old slice
			v.epochs[i] = e
		default:
			all := slices.Insert(slices.Clone(v.epochs), i, e)
			if len(all) > maxEpochs {
				drop := leastNeeded(all)
				if drop == i {
					continue
				}
				all = slices.Delete(all, drop, drop+1)
				v.forgotten++
			}
			v.epochs = all
		}
		learnt = append(learnt, e)
	}
	return learnt
}

// leastNeeded returns the index of the epoch to discard. It prefers the oldest epoch that has the same members as a
// newer one, because the newer one maps flows to the same nodes. Otherwise it chooses the oldest epoch.
func leastNeeded(epochs []steering.Epoch) int {
	for i, e := range slices.Backward(epochs) {
		if slices.ContainsFunc(epochs[:i], e.SameMembers) {
			return i
		}
	}
	return len(epochs) - 1
}

// adopt chooses between this node's hash seed and a peer's, before the peer's epochs are merged. The seed is derived
// from a cluster's original key and survives key rotation, because a new seed would move every flow. Two different
// seeds exist only if two parts of a cluster have never met. When they meet, the part with the newer epoch keeps its
// seed, and the other part adopts that seed.
func (v *view) adopt(seed [16]byte, agreed bool, epochs []steering.Epoch) (changed bool) {
	var newest steering.Epoch
	if len(epochs) > 0 {
		newest = epochs[0]
	}
	theirs := bytes.Compare(seed[:], v.seed[:]) > 0
	if agreed && v.seedAgreed {
		theirs = cmp.Or(newest.Compare(v.current()), bytes.Compare(seed[:], v.seed[:])) > 0
	} else if agreed != v.seedAgreed {
		theirs = agreed
	}
	if !theirs {
		return false
	}
	changed = seed != v.seed
	v.seed, v.seedAgreed = seed, agreed
	return changed
}

// create adds a new epoch if this node needs to change the member list now. It never removes the last member, because
// an empty epoch would serve no traffic.
//
// The result `again` is the time for the next call. If it is zero, no call is needed until the view changes.
func (v *view) create(now time.Time) (e steering.Epoch, created bool, again time.Time) {
	v.noteAbsent(now)
	members, again := v.wanted(now)
	current := v.current()
	if len(members) == 0 || slices.Equal(members, current.Members) {
		return steering.Epoch{}, false, again
	}
	if wait := v.budget(now); wait > 0 {
		return steering.Epoch{}, false, now.Add(wait)
	}
	e = steering.Epoch{Counter: current.Counter + 1, Origin: v.originOf(members), Members: members}
	v.merge([]steering.Epoch{e})
	return e, true, now
}

// wanted returns the members that the next epoch should have, or nil if this node should not create an epoch now.
func (v *view) wanted(now time.Time) (members []steering.Member, again time.Time) {
	current := v.current()
	i, listed := find(current.Members, v.self.Name)
	if listed || !v.ready {
		v.unlisted = time.Time{}
	}
	switch {
	case !v.synced:
		return nil, again
	case v.leaving:
		if !listed {
			return nil, again
		}
		return slices.Delete(slices.Clone(current.Members), i, i+1), again
	case !listed && v.ready:
		if due := v.joinDue(now); due.After(now) {
			return nil, due
		}
		return v.joined(current.Members), again
	case !listed:
		return nil, again // this node is not a member, and cannot join until it is ready
	}
	members = slices.Clone(current.Members)
	switch me := members[i]; {
	case v.ready:
		// Update this node's entry. It differs after a drain, a change of weight or a reboot of the host.
		members[i] = v.self
	case me.Boot != v.self.Boot:
		return slices.Delete(members, i, i+1), again // the entry is from before the host restarted
	}
	return v.withoutDead(v.withPaused(members), now)
}

// withPaused adds back the peers that cannot rejoin by themselves. Such a peer was removed because its workers had
// stalled. The workers are now serving again, but the peer's supervisor is not running.
func (v *view) withPaused(members []steering.Member) []steering.Member {
	for name, p := range v.peers {
		if !p.isPaused() || !p.ready {
			continue
		}
		if i, listed := find(members, name); !listed {
			members = slices.Insert(members, i, p.Member)
		}
	}
	return members
}

// joined returns the member list for the epoch in which this node joins. It adds this node and every ready peer, and
// removes dead members. The other entries stay as they are, because each member updates its own entry.
func (v *view) joined(members []steering.Member) []steering.Member {
	set := map[string]steering.Member{v.self.Name: v.self}
	for _, m := range members {
		if p, known := v.peers[m.Name]; !known || p.state.Serves() || p.unmet() || v.mayRefute(p) {
			set[m.Name] = m
		}
	}
	for name, p := range v.peers {
		if _, listed := set[name]; !listed && (p.alive() || p.isPaused()) && p.ready {
			set[name] = p.Member
		}
	}
	return slices.SortedFunc(maps.Values(set), func(a, b steering.Member) int { return cmp.Compare(a.Name, b.Name) })
}

// withoutDead removes the members that are dead or have not appeared. Each node waits for a different time, based on
// its position among the live members, so that the nodes do not all act at once.
func (v *view) withoutDead(members []steering.Member, now time.Time) (rest []steering.Member, again time.Time) {
	if len(v.absent) == 0 {
		return members, again
	}
	rank := v.rank(members)
	for _, m := range members {
		due, gone := v.absent[m.Name]
		if !gone {
			rest = append(rest, m)
			continue
		}
		due = due.Add(time.Duration(rank) * removalStep)
		if due.After(now) {
			rest = append(rest, m)
			again = earlier(again, due)
		}
	}
	return rest, again
}

// rank returns the number of live members that sort before this node.
func (v *view) rank(members []steering.Member) (rank int) {
	for _, m := range members {
		if m.Name < v.self.Name && v.peers[m.Name].alive() {
			rank++
		}
	}
	return rank
}

// updatePeer stores the state of another node. The view keeps at most maxMembers peers.
func (v *view) updatePeer(p peer) {
	old, known := v.peers[p.Name]
	if known && old.state == p.state {
		p.since = old.since
	}
	v.peers[p.Name] = p
	if len(v.peers) > maxMembers {
		v.forgetOldest()
	}
}

func (v *view) forgetOldest() {
	var oldest string
	for name, p := range v.peers {
		if !p.alive() && (oldest == "" || p.since.Before(v.peers[oldest].since)) {
			oldest = name
		}
	}
	delete(v.peers, oldest)
}

// noteAbsent decides when to remove each member that is not alive, and stores these deadlines in v.absent.
//
// If an existing member dies, its removal is normally due at once (for the exception, see mayRefute). A member that a
// new epoch has just added gets a grace period, appearWithin. That member may look dead from here, but the epoch's
// creator may have newer information. Without the grace period, nodes switched between two lists of members after a
// partition had healed.
func (v *view) noteAbsent(now time.Time) {
	if !v.synced {
		return // no peer has been contacted yet
	}
	current := v.current()
	absent := map[string]time.Time{}
	for _, m := range current.Members {
		due, already := v.absent[m.Name]
		_, before := find(v.noted.Members, m.Name)
		switch {
		case m.Name == v.self.Name || v.peers[m.Name].state.Serves():
		case already:
			absent[m.Name] = due
		case before && !v.peers[m.Name].unmet():
			absent[m.Name] = now
			if v.mayRefute(v.peers[m.Name]) {
				absent[m.Name] = now.Add(refuteWithin)
			}
		default:
			absent[m.Name] = now.Add(appearWithin)
		}
	}
	v.absent, v.noted = absent, current
}

// budget rate-limits new epochs with a token bucket. It takes a token and returns 0, or returns how long to wait for
// one. The limit matters when two nodes disagree permanently, for example over a link that works in only one direction.
func (v *view) budget(now time.Time) (wait time.Duration) {
	if n := int(now.Sub(v.filled) / refill); n >= v.created {
		v.created, v.filled = 0, now
	} else {
		v.created -= n
		v.filled = v.filled.Add(time.Duration(n) * refill)
	}
	if v.created >= burst {
		return v.filled.Add(refill).Sub(now)
	}
	v.created++
	return 0
}

// valid returns an error for an epoch that no correctly working node could have created.
func valid(e steering.Epoch) error {
	switch {
	case e.Counter == 0 || e.Counter >= 1<<62:
		return fmt.Errorf("counter %d out of range", e.Counter)
	case e.Origin == "" || len(e.Origin) > maxName:
		return errors.New("no valid origin")
	case len(e.Members) > maxMembers:
		return fmt.Errorf("%d members", len(e.Members))
	}
	last := ""
	for _, m := range e.Members {
		switch {
		case m.Name <= last || len(m.Name) > maxName:
			return fmt.Errorf("member %q is out of order", m.Name)
		case m.Weight < 0 || m.Weight > maxWeight:
			return fmt.Errorf("member %s has weight %d", m.Name, m.Weight)
		case m.Trial < 0 || m.Trial > maxWeight:
			return fmt.Errorf("member %s has the trial weight %d", m.Name, m.Trial)
		case !m.Address.IsValid():
			return fmt.Errorf("member %s has no address", m.Name)
		}
		last = m.Name
	}
	return nil
}

func find(members []steering.Member, name string) (int, bool) {
	return slices.BinarySearchFunc(members, name, func(m steering.Member, name string) int { return cmp.Compare(m.Name, name) })
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}
