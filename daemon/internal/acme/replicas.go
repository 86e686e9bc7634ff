package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
)

// Cluster lists the cluster methods that are needed to replicate the records.
type Cluster interface {
	gossip.Transport
	Peers() []api.Peer            // this node included
	Synced() bool                 // true once this node has the cluster's state, or no peer responds
	CertificateSecrets() [][]byte // keys for the records; the first one encrypts, and all decrypt
	Call(ctx context.Context, peer, topic string, request []byte) ([]byte, error)
	Handle(topic string, reply func(request []byte) ([]byte, error))
}

// Every node holds all records, but gossips only their digest. When a peer publishes an unknown digest, the node
// fetches the newer records from that peer. Each certificate is ordered by its owner, which is chosen among the live
// nodes by rendezvous hashing.
const (
	fetchesAtOnce = 3           // most peers fetched from in one exchange
	maxFetchPause = time.Minute // longest retry delay after errors
)

var stateTopic = gossip.Topic[nodeState]{Spec: gossip.Certificates}

// nodeState is what each node publishes about itself.
type nodeState struct {
	// Answers is a digest of the responses that the node's workers currently serve for ACME challenges.
	Answers string `json:"answers"`
	digests
	// Passive is set if the node has no listeners, for example a witness node. A passive node stores the records, but
	// orders nothing and receives no challenges.
	Passive bool `json:"passive,omitempty"`
}

// digests summarises a node's records. Nodes with the same records have equal digests.
type digests struct {
	All    uint64 `json:"all,omitempty"`    // covers all records; 0 if there are none
	Active uint64 `json:"active,omitempty"` // covers the orders in progress
}

// replicas fetches the records of the other nodes. Only the methods that reply to peers run concurrently; a single
// goroutine calls the rest.
type replicas struct {
	self    string
	started time.Time
	cluster Cluster
	storage *Storage
	members []string          // this node, followed by the live peers that are not passive
	offers  map[string]uint64 // the digest of each live peer that has published its state
	// merged says whether this node has already merged the records with a given digest. There is no need to fetch from
	// a peer that publishes such a digest.
	merged  map[uint64]bool
	failed  map[string]failedFetch // by peer
	behind  bool                   // after the last exchange, records still had to be fetched from some peer
	passive time.Time              // when this node last had no listeners

}

// failedFetch is the back-off state after a fetch from a peer has failed. Retries are spaced out because each one may
// hold up this node's orders.
type failedFetch struct {
	err   error
	at    time.Time
	pause time.Duration
}

func newReplicas(self string, c Cluster, s *Storage) *replicas {
	r := &replicas{
		self: self, started: time.Now(), cluster: c, storage: s, members: []string{self},
		merged: map[uint64]bool{}, failed: map[string]failedFetch{},
	}
	c.Handle(sumsTopic, r.replySums)
	c.Handle(recordsTopic, r.replyRecords)
	return r
}

// exchange fetches the newer records of some peers.
func (r *replicas) exchange(ctx context.Context) error {
	r.members = []string{r.self}
	offers := map[string]uint64{} // digests by peer
	merged := map[uint64]bool{0: true, r.storage.digests().All: true}
	for _, m := range stateTopic.Read(r.cluster) {
		if s := m.Value; m.Alive && m.Member != r.self {
			offers[m.Member] = s.All
			if !s.Passive {
				r.members = append(r.members, m.Member)
			}
			merged[s.All] = merged[s.All] || r.merged[s.All]
		}
	}
	r.merged, r.offers = merged, offers
	peers, fetches := sortedKeys(offers), 0
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	for _, peer := range peers {
		last := r.failed[peer]
		if merged[offers[peer]] || time.Since(last.at) < last.pause || fetches == fetchesAtOnce {
			continue
		}
		fetches++
		digest, err := r.fetch(ctx, peer)
		if err != nil {
			r.failed[peer] = failedFetch{err, time.Now(), min(max(2*last.pause, tick), maxFetchPause)}
			continue
		}
		merged[digest], merged[r.storage.digests().All], offers[peer] = true, true, digest
	}
	r.behind = slices.ContainsFunc(peers, func(peer string) bool { return !merged[offers[peer]] })
	// Forget a failed fetch once this node needs nothing more from that peer, or the peer is dead.
	maps.DeleteFunc(r.failed, func(peer string, _ failedFetch) bool { return merged[offers[peer]] })
	if failed := sortedKeys(r.failed); len(failed) > 0 && ctx.Err() == nil {
		return fmt.Errorf("fetch certificates: %w", r.failed[failed[0]].err)
	}
	return nil
}

// membersTimeout limits how long membersKnown waits, because a peer that hangs during startup never publishes its
// state.
const membersTimeout = 30 * time.Second

// activationTime delays certificate orders after this node has got its first listeners. The delay applies while some
// peers still report that they have no listeners. Those peers may have just got listeners too, without having announced
// it yet.
const activationTime = 5 * time.Second

// membersKnown reports whether every live peer has published its state, and this node has fetched the peers' records.
// No certificate is ordered until then. Without that wait, nodes that start together would each believe that they were
// alone, and would all order the same certificates. A new node would also order certificates that the others already
// have.
func (r *replicas) membersKnown() bool {
	if hasPassive := len(r.members) <= len(r.offers); !r.cluster.Synced() || hasPassive && time.Since(r.passive) < activationTime {
		return false
	}
	return time.Since(r.started) > membersTimeout || !r.behind && !slices.ContainsFunc(r.cluster.Peers(), func(p api.Peer) bool {
		_, published := r.offers[p.Name]
		return p.State == api.PeerAlive && p.Name != r.self && !published
	})
}

// owner returns the live node that owns a record, as of the last exchange.
func (r *replicas) owner(name string) string { return ownerAmong(r.members, name) }

// rank returns how many live nodes are ahead of this node in the line to own a record.
func (r *replicas) rank(name string) (before int) {
	own := digestOf(r.self, name)
	for _, member := range r.members[1:] {
		if bytes.Compare(digestOf(member, name), own) > 0 {
			before++
		}
	}
	return before
}

// live returns this node and the live peers that are not passive.
func (r *replicas) live() []string {
	members := []string{r.self}
	for _, m := range stateTopic.Read(r.cluster) {
		if m.Alive && m.Member != r.self && !m.Value.Passive {
			members = append(members, m.Member)
		}
	}
	return members
}

func ownerAmong(members []string, name string) string {
	return slices.MaxFunc(members, func(a, b string) int {
		return bytes.Compare(digestOf(a, name), digestOf(b, name))
	})
}

func digestOf(member, name string) []byte {
	sum := sha256.Sum256([]byte(member + "\x00" + name))
	return sum[:]
}

// all reports whether each live node has published a state that meets a condition.
func (r *replicas) all(meets func(nodeState) bool) bool { return len(r.except(meets)) == 0 }

// except returns the live nodes whose published state does not meet a condition. The result includes nodes that have
// just started and published nothing yet.
func (r *replicas) except(meets func(nodeState) bool) (names []string) {
	met := map[string]bool{}
	for _, m := range stateTopic.Read(r.cluster) {
		met[m.Member] = meets(m.Value)
	}
	for _, p := range r.cluster.Peers() {
		if p.State == api.PeerAlive && !met[p.Name] {
			names = append(names, p.Name)
		}
	}
	return names
}
