package cluster

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
)

// The metadata of a memberlist node has at most 512 bytes. Members publish larger state in
// records, one for each topic or chunk (package gossip).
// A member signs its records and replaces each as a whole;
// the highest sequence number wins. UDP gossip carries small records, and announces larger
// ones. Each second a node compares digests with a random peer, so one that was unreachable catches up.
const (
	maxRecordSize = gossip.MaxRecordSize // bytes of a record
	maxRecords    = gossip.MaxRecords    // per member
	smallRecord   = 700                  // bytes of a signed record that UDP gossip carries
	maxRequested  = 1024                 // records in a request and in its reply
	replySize     = 1 << 20              // bytes of a reply
	buckets       = 64                   // of a digest
)

var (
	errOversized = errors.New("too large")
	errReplayed  = errors.New("received before")
)

// record is the value of a member in a topic, or a chunk of it.
type record struct {
	Member string `json:"m"`
	Name   string `json:"p"`
	Seq    uint64 `json:"n"`
	Body   []byte `json:"b,omitempty"`
	Lazy   bool   `json:"z,omitempty"` // see Publish

	hash     uint64    // of Member, Part and Seq
	bucket   int       // of Part
	raw      []byte    // signed, as the member sent it
	received time.Time // when it arrived, on the monotonic clock
}

// recordID identifies a version of a record, and a member that has it.
type recordID struct {
	Member string `json:"m"`
	Name   string `json:"p"`
	Seq    uint64 `json:"n"`
	Holder string `json:"h,omitempty"`
}

// recordRequest requests records for the member From.
type recordRequest struct {
	From string     `json:"f"`
	Want []recordID `json:"w"`
	// At is its gossip address. A reinstalled node needs the records before its peers accept it.
	At netip.AddrPort `json:"a,omitzero"`
}

// digest is a hash of all records on a node. Its receiver replies with recordIDs if it
// differs, which repairs losses of gossip earlier than the next push/pull.
type digest struct {
	From   string `json:"f"`
	Digest uint64 `json:"s"`
	// Buckets has 4 bytes of a hash for each group of names, so that the reply omits equal groups. Small clusters send none.
	Buckets []byte `json:"b,omitempty"`
}

// recordIDs lists all records on a node.
type recordIDs struct {
	From    string     `json:"f"`
	Records []recordID `json:"w"`
}

// digestNow returns the digest and a random live peer, or false if no peer is alive.
func (c *Cluster) digestNow() (s digest, to peer, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.view.peers { // in random order
		if p.alive() {
			if s = c.digestLocked(); !c.gossip.isLarge() {
				s.Buckets = nil
			}
			return s, p, true
		}
	}
	return s, to, false
}

// digestLocked is independent of the order of records.
func (c *Cluster) digestLocked() digest {
	d, sums := digest{From: c.view.self.Name}, [buckets]uint32{}
	for _, parts := range c.records {
		for _, s := range parts {
			d.Digest += s.hash
			sums[s.bucket] += uint32(s.hash)
		}
	}
	for _, sum := range sums {
		d.Buckets = binary.BigEndian.AppendUint32(d.Buckets, sum)
	}
	return d
}

// compare returns the list of records for a peer with another digest.
func (c *Cluster) compare(s digest) (n recordIDs, to peer, differs bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	to, known := c.view.peers[s.From]
	own := c.digestLocked()
	if !known || s.Digest == own.Digest {
		return n, to, false
	}
	return recordIDs{own.From, c.recordIDs(func(bucket int) bool {
		return len(s.Buckets) != len(own.Buckets) || !bytes.Equal(s.Buckets[4*bucket:][:4], own.Buckets[4*bucket:][:4])
	})}, to, true
}

// Publish replaces a record of this node; nil removes it. Equal bytes are not sent again. A record is lazy if all nodes
// publish it after the same event: in a cluster of more than 16 nodes it spreads by the comparison of digests, within about
// 10 s, and leaves UDP gossip to the urgent ones.
func (c *Cluster) Publish(part string, body []byte, lazy bool) error {
	if part == "" || len(part) > maxName || len(body) > maxRecordSize {
		return fmt.Errorf("publish %d bytes of %q: %w", len(body), part, errOversized)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.publishLocked(part, body, lazy)
}

func (c *Cluster) publishLocked(part string, body []byte, lazy bool) error {
	self := c.view.self.Name
	old, exists := c.records[self][part]
	if bytes.Equal(old.Body, body) && (exists || body == nil) {
		return nil
	}
	if !exists && len(c.records[self]) >= maxRecords {
		return fmt.Errorf("publish %q: more than %d records", part, maxRecords)
	}
	c.sign(record{Member: self, Name: part, Body: bytes.Clone(body), Lazy: lazy})
	return nil
}

// sign publishes a record of this node with the next sequence number.
func (c *Cluster) sign(s record) {
	s.Seq = c.identity.next()
	s.raw = c.identity.seal(c.context("record"), plainJSON(s))
	c.keep(s)
	c.gossip.publishRecord(s)
}

// Records returns the records with a name of all members, sorted by member, this node included.
func (c *Cluster) Records(part string) []api.GossipRecord {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []api.GossipRecord
	for name, parts := range c.records {
		if s, ok := parts[part]; ok && s.Body != nil {
			all = append(all, api.GossipRecord{Member: name, Part: part, Alive: c.aliveLocked(name), Body: s.Body, Received: s.received})
		}
	}
	slices.SortFunc(all, func(a, b api.GossipRecord) int { return strings.Compare(a.Member, b.Member) })
	return all
}

func (c *Cluster) aliveLocked(name string) bool {
	return name == c.view.self.Name || c.view.peers[name].alive()
}

// context returns the signature context for a use. It is valid in one cluster only.
func (c *Cluster) context(use string) string { return "cirque " + use + " of " + c.options.Name }

func (c *Cluster) keep(s record) {
	if c.records[s.Member] == nil {
		c.records[s.Member] = map[string]record{}
	}
	// The digest adds these hashes. With a weak one, such as FNV, the changes of two numbers often cancel each other.
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%d", s.Member, s.Name, s.Seq))
	s.hash, s.bucket, s.received = binary.BigEndian.Uint64(sum[:]), int(crc32.ChecksumIEEE([]byte(s.Name))%buckets), time.Now()
	c.records[s.Member][s.Name] = s
	c.recordsChanged()
	if slices.Contains(savedTopics, s.Name) {
		signal(c.stateUnsaved)
	}
}

// parseRecord reads a signed record without verifying it.
func parseRecord(raw []byte) (s record, err error) {
	if len(raw) > 2*maxRecordSize {
		return s, fmt.Errorf("read a record of %d bytes: %w", len(raw), errOversized)
	}
	if err := json.Unmarshal(raw, &s); err != nil {
		return s, fmt.Errorf("read a record: %w", err)
	}
	switch {
	case s.Member == "" || len(s.Member) > maxName || s.Name == "" || len(s.Name) > maxName || s.Seq == 0 || s.Seq >= 1<<62:
		return s, fmt.Errorf("read a record: %q of %q number %d", s.Name, s.Member, s.Seq)
	case len(s.Body) > maxRecordSize:
		return s, fmt.Errorf("read %s of %s: %w", s.Name, s.Member, errOversized)
	}
	s.raw = bytes.Clone(raw)
	return s, nil
}

// receiveRecord verifies and stores a record. A record that is not newer than the stored
// one has no effect. If relay is set, a new one is gossiped further.
func (c *Cluster) receiveRecord(s record, relay bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	known, pinned := c.identity.pins[s.Member]
	key := known.Key
	own := s.Member == c.view.self.Name
	if own {
		key, pinned = c.identity.public(), true
	}
	old, exists := c.records[s.Member][s.Name]
	switch {
	case !pinned:
		return nil // the key is unknown; the peer offers the record again after this node has met the member
	case s.Seq <= old.Seq:
		return errReplayed
	case !sealedBy(key, c.context("record"), s.raw):
		return fmt.Errorf("%s of %s: %w", s.Name, s.Member, errForged)
	case own:
		c.republishAll(s)
		return nil
	case !exists && len(c.records[s.Member]) >= maxRecords:
		return fmt.Errorf("%s of %s: %w", s.Name, s.Member, errOversized)
	}
	c.keep(s)
	if relay {
		c.gossip.publishRecord(s)
	}
	return nil
}

// republishAll signs all records again with higher numbers, because a peer has a higher
// number than this node remembers.
func (c *Cluster) republishAll(theirs record) {
	c.identity.beyond(theirs.Seq)
	c.pinsChanged = true
	signal(c.wake)
	signal(c.gossip.dirty) // peers learn the new life from the metadata
	self := c.view.self.Name
	if _, ours := c.records[self][theirs.Name]; !ours {
		c.keep(record{Member: self, Name: theirs.Name}) // an empty record replaces the peer's
	}
	for _, s := range c.records[self] {
		c.sign(s)
	}
}

func everyBucket(int) bool { return true }

// recordIDs lists the records of some buckets.
func (c *Cluster) recordIDs(wanted func(bucket int) bool) []recordID {
	var all []recordID
	for member, parts := range c.records {
		for part, s := range parts {
			if wanted(s.bucket) {
				all = append(all, recordID{Member: member, Name: part, Seq: s.Seq})
			}
		}
	}
	slices.SortFunc(all, func(a, b recordID) int {
		return cmp.Or(strings.Compare(a.Member, b.Member), strings.Compare(a.Name, b.Name))
	})
	return all
}

// missingRecords returns a request for the listed records that are newer than the stored
// ones, and the peer to send it to.
func (c *Cluster) missingRecords(offered []recordID, holder string) (w recordRequest, from peer, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for _, n := range offered {
		key := [2]string{n.Member, n.Name}
		last := c.requests[key]
		_, pinned := c.identity.pins[n.Member]
		switch {
		case !pinned && n.Member != c.view.self.Name, n.Seq <= c.records[n.Member][n.Name].Seq:
			continue
		case n.Seq <= last.seq && now.Sub(last.at) < askAgain:
			continue // the reply is on its way
		case len(w.Want) == maxRequested:
			continue // the next push/pull lists them again
		}
		c.requests[key] = inquiry{n.Seq, now}
		w.Want = append(w.Want, recordID{Member: n.Member, Name: n.Name, Seq: n.Seq})
	}
	if len(c.requests) > maxMember*4 {
		clear(c.requests)
	}
	w.From, w.At = c.view.self.Name, c.gossip.address
	from, ok = c.view.peers[holder]
	return w, from, ok && len(w.Want) > 0
}

// inquiry is the last request for a record.
type inquiry struct {
	seq uint64
	at  time.Time
}

const askAgain = time.Second

// recordsFor returns the requested records that this node has.
func (c *Cluster) recordsFor(w recordRequest) (texts [][]byte, to peer, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := 0
	for _, n := range w.Want[:min(len(w.Want), maxRequested)] {
		if s := c.records[n.Member][n.Name]; s.raw != nil && size < replySize {
			texts, size = append(texts, s.raw), size+len(s.raw)
		}
	}
	if to, ok = c.view.peers[w.From]; !to.alive() && w.At.IsValid() {
		to.Name, to.gossip, ok = w.From, w.At, true
	}
	return texts, to, ok && len(texts) > 0
}

func plainJSON(what any) []byte {
	text, err := json.Marshal(what)
	if err != nil {
		panic(err) // the types of this package always encode
	}
	return text
}
