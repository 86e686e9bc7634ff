package health

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
)

// The nodes of a cluster share their results by gossip.
//
// With up to 5 nodes, each node probes every backend and uses its own results. With more
// nodes, each backend has 3 probers, which rendezvous hashing selects. They use their own
// results. The other nodes use the result of the majority; in a tie the backend is up. If a
// node has no result from any living prober, it probes the backend itself. So it does
// for a pool that it may be cut off from (pools.go).
//
// A node publishes a summary with a digest of each pool, and lists of the backends that are
// down. Two nodes compute the same digest if they probe the same backends with the same
// checks. Then every backend of the pool that the peer does not list is up. With more than 5
// nodes, the peer must also have the same list of nodes, because that selects the probers, or have been
// a prober by the previous list.
const (
	allProbeLimit     = 5 // nodes
	probersPerBackend = 3
	downLists         = 16   // per node; if a backend changes, only its list is published again
	maxHashes         = 5000 // per record
	summaryName       = "health"
)

// summary is the record with the pools whose results a node publishes.
type summary struct {
	Nodes uint64 `json:"ring"` // hash of the list of nodes
	Pools []byte `json:"sets"` // digests, 8 bytes each, sorted
}

// downList is a record with backends that are down. The hash of a backend selects one of the
// downLists records.
type downList struct {
	Down []byte `json:"down,omitempty"` // hashes of targets, 8 bytes each, sorted
}

// sharing is the state of the exchange with other nodes. Monitor.mu guards it.
type sharing struct {
	self       string
	nodes      []string // all nodes that share results, sorted; empty without a cluster
	nodesHash  uint64
	peers      map[string]*peer
	pools      map[string]uint64 // digest of the targets, by pool
	formerHash uint64            // nodesHash before the last change of the nodes
}

// peer has the last records of another node.
type peer struct {
	nodesHash uint64
	pools     map[uint64]bool // by digest
	down      [downLists]map[uint64]bool
	received  map[string]time.Time // by record
}

// peerResults counts the results of other probers of a target.
type peerResults struct {
	up, down int
}

// Share processes the records of all nodes and returns the bodies of this node's own
// records by name; nil: it has no such record. A node without a cluster never calls it.
func (m *Monitor) Share(self string, records []api.GossipRecord) map[string][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.sharing
	s.self = self
	nodes := []string{self}
	present := map[[2]string]bool{}
	for _, r := range records {
		if r.Member == self || !r.Alive {
			continue
		}
		present[[2]string{r.Member, r.Part}] = true
		if r.Part == summaryName {
			nodes = append(nodes, r.Member)
		}
		s.receive(r)
	}
	s.forgetExcept(present)
	slices.Sort(nodes)
	if nodes = slices.Compact(nodes); !slices.Equal(nodes, s.nodes) {
		s.nodes, s.formerHash, s.nodesHash = nodes, s.nodesHash, hashOf(nodes...)
		for _, t := range m.targets {
			t.formerProbers = t.probers
		}
		m.assignProbers(maps.Values(m.targets))
	}
	m.applyPeerResults(maps.Values(m.targets))
	return m.ownRecords()
}

// receive decodes a record if it is newer than the last one of its name.
func (s *sharing) receive(r api.GossipRecord) {
	if s.peers == nil {
		s.peers = map[string]*peer{}
	}
	p := s.peers[r.Member]
	if p == nil {
		p = &peer{received: map[string]time.Time{}}
		s.peers[r.Member] = p
	}
	if p.received[r.Part].Equal(r.Received) {
		return
	}
	p.received[r.Part] = r.Received
	if r.Part == summaryName {
		var s summary
		if json.Unmarshal(r.Body, &s) == nil {
			p.nodesHash, p.pools = s.Nodes, unpackHashes(s.Pools)
		}
		return
	}
	var list downList
	if i, is := downListOf(r.Part); is && json.Unmarshal(r.Body, &list) == nil {
		p.down[i] = unpackHashes(list.Down)
	}
}

// forgetExcept removes the records that are not present, by member and name.
func (s *sharing) forgetExcept(present map[[2]string]bool) {
	for name, p := range s.peers {
		for part := range p.received {
			if present[[2]string{name, part}] {
				continue
			}
			delete(p.received, part)
			if i, is := downListOf(part); is {
				p.down[i] = nil
			} else if part == summaryName {
				p.pools = nil
			}
		}
		if len(p.received) == 0 {
			delete(s.peers, name)
		}
	}
}

// downListOf returns the number of the list in a record's name.
func downListOf(part string) (int, bool) {
	i, err := strconv.Atoi(strings.TrimPrefix(part, summaryName+"."))
	return i, err == nil && i >= 0 && i < downLists
}

// unpackHashes is the inverse of packHashes.
func unpackHashes(packed []byte) map[uint64]bool {
	all := make(map[uint64]bool, len(packed)/8)
	for ; len(packed) >= 8; packed = packed[8:] {
		all[binary.BigEndian.Uint64(packed)] = true
	}
	return all
}

// packHashes returns the hashes for a record, sorted, and at most maxHashes of them.
func packHashes(all []uint64) []byte {
	slices.Sort(all)
	out := make([]byte, 0, 8*min(len(all), maxHashes))
	for _, h := range all[:min(len(all), maxHashes)] {
		out = binary.BigEndian.AppendUint64(out, h)
	}
	return out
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

// mix is the finalizer of MurmurHash3. The upper bits of FNV hardly depend on the last
// bytes.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

// assignProbers selects the nodes that probe each target. It needs all targets of their pools.
func (m *Monitor) assignProbers(targets iter.Seq[*target]) {
	s := &m.sharing
	sums := map[string]uint64{}
	for t := range targets {
		sums[t.ID.Pool] += t.hash // a sum does not depend on the order
		t.probers = nil
		t.assigned = len(s.nodes) <= allProbeLimit || t.isPath()
		if !t.assigned {
			t.probers = rendezvous(s.nodes, t.hash)
			t.assigned = slices.Contains(t.probers, s.self)
		}
	}
	for pool, sum := range sums {
		s.pools[pool] = mix(sum ^ hashOf(pool))
	}
}

// rendezvous returns the nodes that probe a target. The result is the same on each node.
// When a node is removed, only the targets that it probed get another prober.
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
		if best = slices.Insert(best, at, v); len(best) > probersPerBackend {
			best = best[:probersPerBackend]
		}
	}
	names := make([]string, len(best))
	for i, v := range best {
		names[i] = v.name
	}
	return names
}

// applyPeerResults counts the results of the peers for each target. It starts or stops to
// probe targets, and sets the health of those that only peers probe.
func (m *Monitor) applyPeerResults(targets iter.Seq[*target]) {
	s := &m.sharing
	for t := range targets {
		t.peers = s.resultsOf(t)
	}
	cutOff := cutOffPools(targets)
	for t := range targets {
		results := t.peers.up + t.peers.down
		probe := t.assigned || results == 0 || cutOff[t.ID.Pool]
		if probe && !t.probing {
			m.startProbing(t)
		}
		t.probing = probe
		if probe {
			continue
		}
		now := lb.Up
		if 2*t.peers.down > results {
			now = lb.Down
		}
		if from := t.state.health; now != from {
			m.changeHealth(t, now, fmt.Sprintf("%d of %d nodes that check the backend report it as %s", max(t.peers.up, t.peers.down), results, now))
		}
		t.state = state{health: now, ok: now != lb.Down}
	}
	m.pruneSchedule()
}

// changeHealth reports a change that results from the probes of peers.
func (m *Monitor) changeHealth(t *target, to lb.Health, reason string) {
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
		if name == s.self || p == nil || !p.pools[s.pools[t.ID.Pool]] {
			continue
		}
		probedBefore := p.nodesHash == s.formerHash && slices.Contains(t.formerProbers, name)
		if len(s.nodes) > allProbeLimit && p.nodesHash != s.nodesHash && !probedBefore {
			continue
		}
		if p.down[t.hash%downLists][t.hash] {
			r.down++
		} else {
			r.up++
		}
	}
	return r
}

// startProbing schedules a target that this node did not probe before. When a node of a large
// cluster fails, others take over its targets. The hash of a target delays its first probe by
// up to one interval, so that these probes do not coincide. A target without a known health
// is probed at once.
func (m *Monitor) startProbing(t *target) {
	if t.inFlight || t.scheduled {
		return
	}
	t.nextProbe = time.Now()
	if t.state.health != lb.Unknown && len(m.sharing.nodes) > allProbeLimit {
		t.nextProbe = time.Now().Add(time.Duration(t.hash % uint64(t.Check.Interval)))
	}
	m.push(t)
}

// ownRecords returns the bodies of the records that this node publishes, by name. For a peer,
// a backend of a published pool is up unless it is in a list. So the summary omits a pool
// while one of its backends has no result, and all pools while a list exceeds maxHashes.
func (m *Monitor) ownRecords() map[string][]byte {
	s := &m.sharing
	unknown := map[string]bool{} // by pool
	var down [downLists][]uint64
	for _, t := range m.targets {
		switch {
		case !t.assigned:
		case t.state.health == lb.Unknown:
			unknown[t.ID.Pool] = true
		case t.state.health == lb.Down:
			i := t.hash % downLists
			down[i] = append(down[i], t.hash)
		}
	}
	out, complete := map[string][]byte{}, true
	for i, hashes := range down {
		name := fmt.Sprintf("%s.%d", summaryName, i)
		if out[name] = nil; len(hashes) > 0 {
			out[name] = encode(downList{packHashes(hashes)})
		}
		complete = complete && len(hashes) <= maxHashes
	}
	var pools []uint64
	for pool, digest := range s.pools {
		if complete && !unknown[pool] {
			pools = append(pools, digest)
		}
	}
	out[summaryName] = encode(summary{s.nodesHash, packHashes(pools)})
	return out
}

func encode(record any) []byte {
	text, err := json.Marshal(record)
	if err != nil {
		panic(err) // the types of this package can always be encoded
	}
	return text
}

// Save returns the health of every target as JSON, for Restore after a restart.
func (m *Monitor) Save() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	values := map[lb.Health][]byte{lb.Up: encode(lb.Up), lb.Down: encode(lb.Down)}
	text := append(make([]byte, 0, 2+26*len(m.targets)), '{') // by hand, because the daemon calls Save all the time
	for _, pool := range slices.Sorted(maps.Keys(m.byPool)) {
		for _, t := range m.byPool[pool] {
			if t.state.health == lb.Unknown {
				continue
			}
			var hash [8]byte
			binary.BigEndian.PutUint64(hash[:], t.hash)
			text = append(hex.AppendEncode(append(text, '"'), hash[:]), `":`...)
			text = append(append(text, values[t.state.health]...), ',')
		}
	}
	return append(bytes.TrimSuffix(text, []byte(",")), '}')
}

// Restore reads the result of Save. The targets of the first Update then begin with their
// saved health. So after a restart no request is sent to a backend that was known to be
// down. A target with ByRole begins as up only if the results are recent, because a failover
// may have happened while no monitor ran. Restore fails if text is not valid.
func (m *Monitor) Restore(text []byte, recent bool) error {
	saved := map[string]lb.Health{}
	if err := json.Unmarshal(text, &saved); err != nil {
		return fmt.Errorf("read the saved health results: %w", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.saved, m.recent = map[uint64]lb.Health{}, recent
	for text, h := range saved {
		var hash uint64
		if n, _ := fmt.Sscanf(text, "%x", &hash); n == 1 {
			m.saved[hash] = h
		}
	}
	return nil
}

// Suspect starts quick probes of a backend, because requests to it fail.
func (m *Monitor) Suspect(id lb.BackendID) {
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
	if now := time.Now(); t.scheduled && t.nextProbe.After(now) {
		t.nextProbe = now
		m.reschedule()
	}
}

// probeLoad returns the number of targets that this node probes, and the probes per
// second. Tests use it.
func (m *Monitor) probeLoad() (probing int, perSecond float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for t := range maps.Values(m.targets) {
		if t.probing {
			probing++
			perSecond += float64(time.Second) / float64(t.interval())
		}
	}
	return probing, perSecond
}
