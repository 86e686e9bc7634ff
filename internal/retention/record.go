package retention

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
)

const (
	// NodeFlows bounds the flows that one node publishes. steering.MaxPublished bounds the total for all nodes.
	NodeFlows = 32768

	shrinkEvery = 30 * time.Second // minimum interval before publishing a change that only removes flows
)

// A node's record and its pinned flows are gossiped on separate topics, because the list of flows is large and changes
// less often than the record.
var (
	needsTopic = gossip.Topic[record]{Spec: gossip.NeededEpochs}
	flowsTopic = gossip.Topic[gossip.Hashes]{Spec: gossip.PinnedFlows}
)

// A record lists the epochs and pinned flows that a node's connections depend on. record.Knows identifies the newest
// epoch that the node has seen. record.Epochs lists the older epochs that the node still needs.
type record struct {
	Knows  mark     `json:"knows"`
	Epochs []uint64 `json:"epochs"` // digests of the needed epochs
	Flows  manifest `json:"flows"`

	keys []uint64 // sorted keys of the pinned flows
}

// A manifest identifies the list of flow keys that belongs to a record. Gossip delivers that list separately, either
// before or after the record.
type manifest struct {
	Digest uint64 `json:"digest"`
	Excess int    `json:"excess,omitempty"` // number of connections that did not fit in the list
}

// mark is an epoch's position in the order of epochs.
type mark struct {
	Counter uint64 `json:"counter"`
	Origin  string `json:"origin"`
}

func (m mark) compare(e steering.Epoch) int {
	return steering.Epoch{Counter: m.Counter, Origin: m.Origin}.Compare(e)
}

// Publish sends a new record for this node to the cluster. After an error, the previous record stays in effect.
//
// The caller first scans the local connections for those whose row this node no longer owns. It passes the epochs that
// the scan used, the connections that it found, and the time at which it began.
func (l *Ledger) Publish(g gossip.Transport, epochs []steering.Epoch, pinned []steering.PinnedFlow, began time.Time) error {
	if len(epochs) == 0 {
		return nil
	}
	keys, excess := l.choose(epochs, pinned)
	before := l.records[l.self].keys
	if len(keys) > 0 && began.Sub(l.published) < shrinkEvery && !slices.ContainsFunc(keys, func(k uint64) bool { return !has(before, k) }) {
		// No flows were added, so keep the old list for now. Listing an ended flow does no harm, whereas each change
		// has to be sent to every member.
		keys = before
	}
	r := record{Knows: mark{epochs[0].Counter, epochs[0].Origin}, Flows: manifest{digestOf(keys), len(excess)}, keys: keys}
	for _, e := range earlier(epochs) {
		digest := e.Digest()
		if l.isFresh(digest, began) || slices.ContainsFunc(excess, func(s steering.PinnedFlow) bool { return s.Epoch == digest }) {
			r.Epochs = append(r.Epochs, digest)
		}
	}
	if err := r.publish(g); err != nil {
		return err
	}
	if !slices.Equal(keys, before) {
		l.published = began
	}
	l.records[l.self] = r
	return nil
}

// choose decides which connections to publish as pinned flows. It returns their sorted keys, and the connections that
// did not fit within the limit. The order of priority is:
//
//  1. Flows that are already published. Their epochs may have been forgotten.
//  2. Connections whose row this node does not own in any known epoch.
//  3. All others, oldest epoch first. A row remembers only two previous owners, so the next change is most likely to
//     cut off these old connections.
func (l *Ledger) choose(epochs []steering.Epoch, pinned []steering.PinnedFlow) (keys []uint64, excess []steering.PinnedFlow) {
	if limit := l.limit(len(epochs[0].Members)); len(pinned) > limit {
		ranks := map[uint64]int{}
		for i, e := range epochs {
			ranks[e.Digest()] = len(epochs) - i
		}
		before := l.records[l.self].keys
		rank := func(s steering.PinnedFlow) int {
			if has(before, s.Key) {
				return -1
			}
			return ranks[s.Epoch]
		}
		sorted := slices.Clone(pinned)
		slices.SortFunc(sorted, func(a, b steering.PinnedFlow) int { return cmp.Compare(rank(a), rank(b)) })
		pinned, excess = sorted[:limit], sorted[limit:]
	}
	for _, s := range pinned {
		keys = append(keys, s.Key)
	}
	slices.Sort(keys)
	return slices.Compact(keys), excess
}

// limit returns how many flows this node may publish: as many as it has published already, plus an equal share of the
// unused cluster-wide capacity. It takes only a share because all members may add flows at the same time.
func (l *Ledger) limit(members int) int {
	free := steering.MaxPublished
	for _, r := range l.records {
		free -= len(r.keys)
	}
	own, known := l.records[l.self]
	// Just after a restart, this node has no record yet, and must publish all its earlier flows again. So it may use
	// all of the free capacity, which includes the room that those flows took. At other times it gets only its share.
	if known {
		free /= max(1, members)
	}
	return min(len(own.keys)+max(0, free), NodeFlows)
}

// publish sends the keys before the record that refers to them.
func (r record) publish(g gossip.Transport) error {
	var err error
	if len(r.keys) == 0 {
		err = flowsTopic.Withdraw(g)
	} else {
		err = flowsTopic.Publish(g, r.keys)
	}
	if err != nil {
		return err
	}
	needs := needsTopic
	// All members publish a record after each new epoch, which causes a burst of gossip. To reduce the burst, a record
	// that has no pinned flows is allowed to spread slowly.
	needs.Lazy = len(r.keys) == 0
	return needs.Publish(g, r)
}

// Receive reads the records that the other members have published. It ignores members that no epoch lists.
//
// A member's previous record stays in effect until a new record and all its flows have arrived. That is true even if
// the member's supervisor restarts in between.
func (l *Ledger) Receive(g gossip.Transport) {
	listed := membersOf(l.epochs)
	maps.DeleteFunc(l.records, func(name string, _ record) bool { return name != l.self && !listed[name] })
	var received map[string]gossip.Hashes
	for _, m := range needsTopic.ReadCached(g, &l.needs) {
		r := m.Value
		if m.Member == l.self || !listed[m.Member] {
			continue
		}
		if before := l.records[m.Member]; r.Flows.Digest == before.Flows.Digest {
			r.keys = before.keys
		} else {
			if received == nil {
				received = gossip.ByMember(flowsTopic.ReadCached(g, &l.flows))
			}
			r.keys = received[m.Member]
			if digestOf(r.keys) != r.Flows.Digest {
				continue
			}
		}
		l.records[m.Member] = r
	}
}

func appendKeys(b []byte, keys []uint64) []byte {
	for _, key := range keys {
		b = binary.BigEndian.AppendUint64(b, key)
	}
	return b
}

// digestOf hashes the keys. The result is never 0.
func digestOf(keys []uint64) uint64 {
	h := fnv.New64a()
	h.Write(appendKeys(nil, keys))
	return h.Sum64() | 1
}

func has(sorted []uint64, key uint64) bool {
	_, found := slices.BinarySearch(sorted, key)
	return found
}
