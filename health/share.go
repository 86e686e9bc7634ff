package health

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/terms"
)

// The nodes of a cluster share their results by gossip.
//
// With up to 5 nodes, each node probes every backend and uses its own results. With more nodes, rendezvous hashing
// selects 3 nodes to probe each backend. These "probers" use their own results. The other nodes follow the majority of
// the probers, and a tie counts as up. They probe the backend themselves in two cases: if no live prober has supplied a
// result, or if they may be cut off from the pool (pools.go). So the load on a backend does not grow with the cluster.
// One prober would not suffice, because a fault in its own network would look like a failed backend.
//
// A node does not publish a result for each backend. It lists only the backends that are down or busy. It also
// publishes a digest of each pool's backends and checks. A reader with the same digest knows that both nodes mean the
// same backends, and concludes that the unlisted ones are up.
//
// Two nodes may disagree about who is in the cluster, and so select different probers. With more than 5 nodes, a peer's
// result therefore counts only if the peer has the same list of nodes as this node. A peer that still has the previous
// list counts too, if that list made it a prober of the backend.
const (
	allProbeLimit     = 5 // in a cluster of up to this many nodes, every node probes every backend
	probersPerBackend = 3
	// downLists is the number of lists into which a node splits its failing backends. When a backend changes, only the
	// list that holds it has to be published again.
	downLists = gossip.HealthShards
	maxHashes = 5000 // most hashes in one gossip record
)

var summaryTopic = gossip.Topic[summary]{Spec: gossip.Health}

// downTopic returns the gossip topic for one of the lists of failing targets. The targets are divided among the lists
// by their hash, and each list is sorted. A target that is down has one entry: its hash. A busy target has two: its
// hash and its busyHash.
func downTopic(list int) gossip.Topic[gossip.Hashes] {
	return gossip.Topic[gossip.Hashes]{Spec: gossip.HealthDown[list]}
}

func (t *target) busyHash() uint64 { return ^t.hash }

// summary is the gossip record that lists the pools for which a node publishes results.
type summary struct {
	Nodes uint64        `json:"nodes"` // hash of the list of nodes
	Pools gossip.Hashes `json:"pools"` // digests, sorted
}

// sharing is the state of the exchange with other nodes. Monitor.mu guards all fields.
type sharing struct {
	self       string
	nodes      []string // all nodes that share results, sorted; empty without a cluster
	nodesHash  uint64
	peers      map[string]*nodeResults
	pools      map[string]uint64 // digest of the targets, by pool
	formerHash uint64            // nodesHash before the last change of the nodes

	summaries gossip.Cache[summary]
	lists     [downLists]gossip.Cache[gossip.Hashes]
}

// nodeResults are the values that a node publishes.
type nodeResults struct {
	summary
	down [downLists]gossip.Hashes
}

// peerResults counts the results of other probers of a target.
type peerResults struct {
	up, down int
	busy     int // how many of the down results are busy
}

// Share applies the other nodes' results and publishes this node's results. self is this node's name. A node in a
// cluster calls Share regularly. Any error comes from the transport.
func (m *Monitor) Share(self string, cluster gossip.Transport) (err error) {
	own := m.mergeResults(self, cluster)
	for i, hashes := range own.down {
		if len(hashes) == 0 {
			err = errors.Join(err, downTopic(i).Withdraw(cluster))
		} else {
			err = errors.Join(err, downTopic(i).Publish(cluster, hashes))
		}
	}
	return errors.Join(err, summaryTopic.Publish(cluster, own.summary))
}

// mergeResults applies the live peers' results, and returns this node's own results.
func (m *Monitor) mergeResults(self string, cluster gossip.Transport) nodeResults {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.sharing
	s.self, s.peers = self, map[string]*nodeResults{}
	nodes := []string{self}
	for _, r := range summaryTopic.ReadCached(cluster, &s.summaries) {
		if r.Member != self && r.Alive {
			nodes, s.peers[r.Member] = append(nodes, r.Member), &nodeResults{summary: r.Value}
		}
	}
	for i := range downLists {
		for _, r := range downTopic(i).ReadCached(cluster, &s.lists[i]) {
			if p := s.peers[r.Member]; p != nil {
				p.down[i] = r.Value
			}
		}
	}
	slices.Sort(nodes)
	if !slices.Equal(nodes, s.nodes) {
		s.nodes, s.formerHash, s.nodesHash = nodes, s.nodesHash, hashOf(nodes...)
		for _, t := range m.targets {
			t.formerProbers = t.probers
		}
		m.assignProbers(maps.Values(m.targets))
	}
	m.applyPeerResults(maps.Values(m.targets))
	return m.ownResults()
}

// sortedHashes sorts the hashes, and returns at most maxHashes of them.
func sortedHashes(all []uint64) gossip.Hashes {
	slices.Sort(all)
	return all[:min(len(all), maxHashes)]
}

func hasHash(sorted gossip.Hashes, hash uint64) bool {
	_, found := slices.BinarySearch(sorted, hash)
	return found
}

func hashOf(parts ...string) uint64 {
	h := fnv.New64a()
	for _, p := range parts {
		var n [4]byte
		binary.BigEndian.PutUint32(n[:], uint32(len(p)))
		h.Write(n[:])
		h.Write([]byte(p))
	}
	return mix(h.Sum64())
}

// mix is the finalizer of MurmurHash3. It is needed because the upper bits of an FNV hash hardly depend on the last
// input bytes.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

// assignProbers selects the nodes that probe each target. targets must contain whole pools.
func (m *Monitor) assignProbers(targets iter.Seq[*target]) {
	s := &m.sharing
	sums := map[string]uint64{}
	for t := range targets {
		sums[t.ID.Pool] += t.hash // adding makes the digest independent of the targets' order
		t.probers = nil
		// Gossip carries neither a role nor a request for a drain.
		t.assigned = len(s.nodes) <= allProbeLimit || t.isPath() || t.asksRole() || len(t.Check.Drain) > 0
		if !t.assigned {
			t.probers = rendezvous(s.nodes, t.hash)
			t.assigned = slices.Contains(t.probers, s.self)
		}
	}
	for pool, sum := range sums {
		s.pools[pool] = mix(sum ^ hashOf(pool))
	}
}

// rendezvous returns the nodes that probe a target. The result is the same on each node. When a node is removed, only
// the targets that the removed node probed get another prober.
func rendezvous(nodes []string, target uint64) []string {
	type candidate struct {
		name   string
		weight uint64
	}
	best := make([]candidate, 0, probersPerBackend+1)
	for _, name := range nodes {
		v := candidate{name, mix(target ^ hashOf(name))}
		at, _ := slices.BinarySearchFunc(best, v, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(b.weight, a.weight), strings.Compare(a.name, b.name))
		})
		best = slices.Insert(best, at, v)
		if len(best) > probersPerBackend {
			best = best[:probersPerBackend]
		}
	}
	names := make([]string, len(best))
	for i, v := range best {
		names[i] = v.name
	}
	return names
}

// applyPeerResults counts the peers' results for each target, starts or stops probing targets as needed, and sets the
// health of the targets that only peers probe.
func (m *Monitor) applyPeerResults(targets iter.Seq[*target]) {
	s := &m.sharing
	for t := range targets {
		t.peers = s.resultsOf(t)
	}
	cutOff, at := cutOffPools(targets), time.Now()
	for t := range targets {
		results := t.peers.up + t.peers.down
		probe := t.assigned || results == 0 || cutOff[t.ID.Pool] || at.Before(t.ownProbesUntil)
		if probe && !t.probing {
			m.startProbing(t)
		}
		t.probing = probe
		if probe {
			continue
		}
		now := terms.Up
		switch {
		case 2*(t.peers.down-t.peers.busy) > results:
			now = terms.Down
		case 2*t.peers.down > results:
			now = terms.Busy
		}
		if from := t.state.health; now != from {
			m.changeHealth(t, now,
				fmt.Sprintf("%d of %d nodes that check the backend report it as %s", max(t.peers.up, t.peers.down), results, now))
		}
		t.state = state{health: now, ok: now == terms.Up}
		m.endRecheck(t)
	}
	m.pruneSchedule()
}

// changeHealth reports a change that results from the probes of peers, or of Verify.
func (m *Monitor) changeHealth(t *target, to terms.Health, reason string) {
	from := t.state.health
	t.noteChange(from, reason)
	m.queueChange(Change{ID: t.ID, From: from, To: to, At: t.since, Detail: reason, ByRole: t.ByRole})
}

// resultsOf counts the valid results of the peers that probe a target.
func (s *sharing) resultsOf(t *target) (r peerResults) {
	probers := t.probers
	if probers == nil {
		probers = s.nodes
	}
	for _, name := range probers {
		p := s.peers[name]
		if name == s.self || p == nil || !hasHash(p.Pools, s.pools[t.ID.Pool]) {
			continue
		}
		probedBefore := p.Nodes == s.formerHash && slices.Contains(t.formerProbers, name)
		if len(s.nodes) > allProbeLimit && p.Nodes != s.nodesHash && !probedBefore {
			continue
		}
		if hasHash(p.down[t.hash%downLists], t.hash) {
			r.down++
		} else {
			r.up++
		}
		if hasHash(p.down[t.hash%downLists], t.busyHash()) {
			r.busy++
		}
	}
	return r
}

// startProbing schedules a target that this node did not probe before, for example because the target's prober has
// failed. Many targets may change hands at once, so their first probes are spread over one interval by each target's
// hash. A target without a known health is probed at once.
func (m *Monitor) startProbing(t *target) {
	if t.inFlight || t.scheduled {
		return
	}
	t.nextProbe = time.Now()
	if t.state.health != terms.Unknown && len(m.sharing.nodes) > allProbeLimit {
		t.nextProbe = time.Now().Add(time.Duration(t.hash % uint64(t.Check.Interval)))
	}
	m.push(t)
}

// ownResults returns the results that this node publishes. If the summary includes a pool, peers assume that its
// unlisted backends are up. So a pool is left out until this node has a result for each of its assigned backends. If a
// list of failing backends has to be truncated to maxHashes, all pools are left out.
func (m *Monitor) ownResults() nodeResults {
	s := &m.sharing
	unknown := map[string]bool{} // by pool
	var down [downLists][]uint64
	for _, t := range m.targets {
		switch i := t.hash % downLists; {
		case !t.assigned:
		case t.state.health == terms.Unknown:
			unknown[t.ID.Pool] = true
		case t.state.health == terms.Down:
			down[i] = append(down[i], t.hash)
		case t.state.health == terms.Busy:
			down[i] = append(down[i], t.hash, t.busyHash())
		}
	}
	out, complete := nodeResults{}, true
	for i, hashes := range down {
		out.down[i] = sortedHashes(hashes)
		complete = complete && len(hashes) <= maxHashes
	}
	var pools []uint64
	for pool, digest := range s.pools {
		if complete && !unknown[pool] {
			pools = append(pools, digest)
		}
	}
	out.summary = summary{s.nodesHash, sortedHashes(pools)}
	return out
}

// Suspect tells the Monitor that requests to a backend are failing, so that it probes the backend sooner than usual.
func (m *Monitor) Suspect(id terms.BackendID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.byPool[id.Pool] {
		if t.ID == id && t.probing {
			m.hasten(t)
		}
	}
}

// hasten probes a target at once, and then a few times at the short interval.
func (m *Monitor) hasten(t *target) {
	t.fastProbes = max(t.Check.Fall, t.Check.Rise)
	m.probeBy(t, time.Now())
}
