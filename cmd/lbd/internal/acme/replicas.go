package acme

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// Cluster is the part of a cluster that the records need.
type Cluster interface {
	Publish(part string, body []byte, lazy bool) error
	Records(part string) []api.GossipRecord // of all members, this one included
	Peers() []api.Peer                      // this node included
	Synced() bool                           // this node has the state of the cluster, or no peer responds
	CertificateSecrets() [][]byte           // encrypt the records; the first one encrypts, all decrypt
}

// Each record has one owner among the living nodes, by rendezvous hashing. The owner publishes it
// by gossip, and orders the certificate. Every other node that has the record publishes it until
// the owner does, so a record outlives each node. Records travel in groups, because a node can
// publish few parts.
const (
	statePart  = "certificates" // a nodeState
	groups     = 32
	maxGroup   = 1 << 20 // bytes of a group after decompression
	groupsPart = "certificates/%02d"
)

// nodeState is what each node publishes about itself.
type nodeState struct {
	// Answers is the digest of the answers to challenges that the workers of the node give.
	Answers string `json:"answers"`
	// Records is the digest of the names and ranks of its records.
	Records string `json:"records,omitempty"`
}

// replicas exchanges the records of a store with the other nodes. One goroutine uses it.
type replicas struct {
	self      string
	started   time.Time
	cluster   Cluster
	store     *Store
	members   []string
	received  map[[2]string]receivedGroup // by member and part
	published [groups][32]byte            // digests of the groups that this node published last
	checked   publishedState              // in which publish found nothing more to send
}

// receivedGroup is a group of records of one member.
type receivedGroup struct {
	at    time.Time
	ranks map[string]uint64 // by record
}

func newReplicas(self string, c Cluster, s *Store) *replicas {
	return &replicas{self: self, started: time.Now(), cluster: c, store: s, members: []string{self}, received: map[[2]string]receivedGroup{}}
}

// exchange stores newer records of the other nodes, and publishes those that they lack.
func (r *replicas) exchange() error {
	r.members = r.living()
	var failure error
	for i := range groups {
		for _, g := range r.cluster.Records(fmt.Sprintf(groupsPart, i)) {
			if err := r.receive(g); err != nil {
				failure = err
			}
		}
	}
	if err := r.publish(); err != nil {
		failure = err
	}
	return failure
}

func (r *replicas) receive(g api.GossipRecord) error {
	key := [2]string{g.Member, g.Part}
	if g.Member == r.self || r.received[key].at.Equal(g.Received) {
		return nil
	}
	records, err := unpack(g.Body, r.cluster.CertificateSecrets())
	if err != nil {
		return fmt.Errorf("read the certificates of node %s: %w", g.Member, err)
	}
	ranks := map[string]uint64{}
	for _, one := range records {
		ranks[one.Name] = one.Rank
		if err := one.valid(); err != nil {
			return fmt.Errorf("read the certificates of node %s: %w", g.Member, err)
		}
		r.store.accept(one)
	}
	r.received[key], r.checked = receivedGroup{g.Received, ranks}, publishedState{}
	return nil
}

// publish publishes the records that this node owns, and those that their owners lack.
func (r *replicas) publish() error {
	secret := firstOf(r.cluster.CertificateSecrets())
	state := publishedState{r.store.currentVersion(), strings.Join(r.members, " "), string(secret)}
	if state == r.checked {
		return nil // encoding thousands of records would take longer than a tick
	}
	mine := [groups][]Record{}
	for _, one := range r.store.List() {
		i := hash(one.Name) % groups
		owner := r.owner(one.Name)
		if owner == r.self || r.received[[2]string{owner, fmt.Sprintf(groupsPart, i)}].ranks[one.Name] < one.Rank {
			mine[i] = append(mine[i], one)
		}
	}
	for i, records := range mine {
		text, err := json.Marshal(records)
		if err != nil {
			return err
		}
		digest := sha256.Sum256(slices.Concat(secret, text))
		if r.published[i] == digest || len(records) == 0 && r.published[i] == [32]byte{} {
			continue
		}
		if err := r.cluster.Publish(fmt.Sprintf(groupsPart, i), pack(text, secret), false); err != nil {
			return fmt.Errorf("send certificates to the other nodes: %w", err)
		}
		r.published[i] = digest
	}
	r.checked = state
	return nil
}

// publishedState is the state of which the published groups depend, beside the received ones. The
// zero value is none.
type publishedState struct {
	version uint64 // of the records
	members string
	secret  string
}

// membersTimeout bounds the wait of membersKnown, because an older version publishes no state.
const membersTimeout = 30 * time.Second

// membersKnown reports whether every living peer has published its state. Nodes that start together
// would otherwise all own every record.
func (r *replicas) membersKnown() bool {
	if !r.cluster.Synced() {
		return false
	}
	return time.Since(r.started) > membersTimeout || !slices.ContainsFunc(r.cluster.Peers(), func(p api.Peer) bool {
		return p.State == api.PeerAlive && !slices.Contains(r.members, p.Name)
	})
}

// owner returns the living node that owns a record, as of the last exchange.
func (r *replicas) owner(name string) string { return ownerAmong(r.members, name) }

// place returns the number of living nodes that would own a record before this one.
func (r *replicas) place(name string) (before int) {
	for _, member := range r.members {
		if bytes.Compare(digestOf(member, name), digestOf(r.self, name)) > 0 {
			before++
		}
	}
	return before
}

// lastOwner is owner for other goroutines than that of exchange.
func (r *replicas) lastOwner(name string) string { return ownerAmong(r.living(), name) }

// living returns the living nodes that take part, this one included.
func (r *replicas) living() []string {
	members := []string{r.self}
	for _, m := range r.cluster.Records(statePart) {
		if m.Alive && m.Member != r.self {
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

func hash(name string) int { return int(binary.BigEndian.Uint32(digestOf("", name)) >> 1) }

// all reports whether the state of each living node meets a condition.
func (r *replicas) all(meets func(nodeState) bool) bool {
	return !slices.ContainsFunc(r.cluster.Records(statePart), func(m api.GossipRecord) bool {
		var s nodeState
		return m.Alive && (json.Unmarshal(m.Body, &s) != nil || !meets(s))
	})
}

// pack compresses and encrypts records. The certificates in a group have the same chain.
func pack(text, secret []byte) []byte {
	var b bytes.Buffer
	w, err := flate.NewWriter(&b, flate.BestCompression)
	if err == nil {
		_, err = w.Write(text)
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		panic("acme: " + err.Error()) // the level is valid, and a buffer accepts all writes
	}
	return seal(b.Bytes(), secret)
}

func unpack(body []byte, secrets [][]byte) (records []Record, err error) {
	text, err := unseal(body, secrets)
	if err != nil {
		return nil, err
	}
	text, err = io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(text)), maxGroup))
	if err != nil {
		return nil, err
	}
	return records, json.Unmarshal(text, &records)
}
