// Package retention keeps long-lived connections working while nodes join and leave. Each connection hashes by its
// addresses to a row of the forwarding table, and each version of the member list (an epoch) assigns the rows to nodes.
// When a row moves, its open connections must still reach the node that holds their sockets.
//
// The node with the socket is called the holder. At first, the other nodes find it by looking up the row's owner in
// earlier epochs. But a row remembers only two previous owners, and a node keeps only 32 epochs. So the holder
// publishes the connection as a pinned flow. Its packets then reach the holder whichever node owns the row, and the
// nodes can forget the old epoch.
//
// The number of pinned flows is limited. If a connection does not fit, the nodes keep its epoch instead. In both cases
// there is no time limit.
//
// The package has no clock and no I/O. Start at Ledger.
//
//	l.Note(epochs, now)
//	l.Receive(cluster)
//	err := l.Publish(cluster, epochs, pinned, now)
//	cluster.Forget(l.Forget(gone, now))
package retention

import (
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
)

const (
	// FreshFor is how long a replaced epoch may still be used to steer new connections.
	FreshFor = 10 * time.Second

	maxForgotten = 256 // forgotten epochs that a node remembers
)

// A Ledger is what one node has recorded about the epochs and the holders of connections. It is
// not safe for concurrent use.
type Ledger struct {
	self      string
	epochs    []steering.Epoch     // the epochs from the last call of Note, newest first
	changed   time.Time            // when epochs[0] became the current epoch
	replaced  map[uint64]time.Time // when each epoch was replaced, by its digest
	forgotten []steering.Epoch     // newest first

	records   map[string]record // each member's last complete record
	published time.Time         // when the flows of this node last changed
	needs     gossip.Cache[record]
	flows     gossip.Cache[gossip.Hashes]
}

// New returns the empty ledger of a node.
func New(self string) *Ledger {
	return &Ledger{self: self, replaced: map[uint64]time.Time{}, records: map[string]record{}}
}

// Note records the epochs of the node, newest first. It reports whether one of them is new.
func (l *Ledger) Note(epochs []steering.Epoch, now time.Time) (added bool) {
	if len(epochs) > 0 && (len(l.epochs) == 0 || epochs[0].Digest() != l.epochs[0].Digest()) {
		l.changed, added = now, true
	}
	l.epochs = epochs
	for _, e := range earlier(epochs) {
		if digest := e.Digest(); l.replaced[digest].IsZero() {
			l.replaced[digest], added = now, true
		}
	}
	return added
}

// Replaced returns when this node learned that the epoch had been replaced by a newer one. It returns the zero time if
// the epoch is current or unknown.
func (l *Ledger) Replaced(digest uint64) time.Time { return l.replaced[digest] }

// Forget returns the digests of the old epochs that no connection needs any more. The result includes epochs that
// earlier calls have returned. gone(m) must report whether the member m has lost all its connections.
func (l *Ledger) Forget(gone func(steering.Member) bool, now time.Time) (digests []uint64) {
	all := slices.Concat(l.epochs, l.forgotten)
	slices.SortStableFunc(all, func(a, b steering.Epoch) int { return b.Compare(a) })
	kept := lastListings(all, gone)
	var forgotten []steering.Epoch
	known := map[uint64]bool{}
	for _, e := range earlier(all) {
		digest := e.Digest()
		if !known[digest] && !kept[digest] && !l.isFresh(digest, now) && !l.isNeeded(e, gone) {
			forgotten, digests = append(forgotten, e), append(digests, digest)
		}
		known[digest] = true
	}
	l.forgotten = forgotten[:min(len(forgotten), maxForgotten)]
	maps.DeleteFunc(l.replaced, func(digest uint64, _ time.Time) bool { return !known[digest] })
	return digests
}

func (l *Ledger) isFresh(digest uint64, now time.Time) bool {
	since := l.replaced[digest]
	return since.IsZero() || now.Sub(since) < FreshFor
}

// isNeeded reports whether any member of the old epoch e still needs e. A member is assumed to need e until it
// publishes a record that says otherwise. Members that owned no rows in e are ignored, because e gave them no
// connections.
func (l *Ledger) isNeeded(e steering.Epoch, gone func(steering.Member) bool) bool {
	digest := e.Digest()
	return slices.ContainsFunc(e.Members, func(m steering.Member) bool {
		r := l.records[m.Name]
		return m.Share() > 0 && !gone(m) && (r.Knows.compare(e) <= 0 || slices.Contains(r.Epochs, digest))
	})
}

// lastListings returns the digests of the epochs that must be kept so that members stay reachable. Packets can only be
// forwarded to a node that appears in some epoch. That is true even for pinned flows and QUIC connections, which do not
// depend on rows. So if a member may still have connections, the newest epoch that lists the member is kept.
func lastListings(epochs []steering.Epoch, gone func(steering.Member) bool) map[uint64]bool {
	digests, seen := map[uint64]bool{}, map[string]bool{}
	for _, e := range epochs {
		last := false
		for _, m := range e.Members {
			last, seen[m.Name] = last || !seen[m.Name] && !gone(m), true
		}
		if last {
			digests[e.Digest()] = true
		}
	}
	return digests
}

// Awaits reports whether this node is still waiting for a member's pinned flows. A new epoch may move rows, so every
// member must then publish its flows again. This node waits for at most FreshFor, because a member cannot publish while
// its supervisor is down.
func (l *Ledger) Awaits(now time.Time) bool {
	if len(l.epochs) == 0 || len(l.epochs[0].Members) < 2 || now.Sub(l.changed) >= FreshFor {
		return false
	}
	return slices.ContainsFunc(l.epochs[0].Members, func(m steering.Member) bool {
		return l.records[m.Name].Knows.compare(l.epochs[0]) < 0
	})
}

// Flows maps each holder whose record has arrived to the keys of its pinned flows. The slices are immutable.
func (l *Ledger) Flows() map[string][]uint64 {
	flows := make(map[string][]uint64, len(l.records))
	for name, r := range l.records {
		flows[name] = r.keys
	}
	return flows
}

// Count returns how many connections a member has published, and how many exceed its limit.
func (l *Ledger) Count(member string) (published, excess int) {
	r := l.records[member]
	return len(r.keys), r.Flows.Excess
}

// HasExcess reports whether any member has connections that it could not publish.
func (l *Ledger) HasExcess() bool {
	for _, r := range l.records {
		if r.Flows.Excess > 0 {
			return true
		}
	}
	return false
}

func earlier(epochs []steering.Epoch) []steering.Epoch { return epochs[min(1, len(epochs)):] }

// membersOf returns the names that any epoch lists.
func membersOf(epochs []steering.Epoch) map[string]bool {
	names := map[string]bool{}
	for _, e := range epochs {
		for _, m := range e.Members {
			names[m.Name] = true
		}
	}
	return names
}
