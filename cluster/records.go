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

// memberlist limits a node's metadata to 512 bytes, so members publish larger state in records, one for each topic or
// chunk (package gossip). A member signs each record and always replaces it as a whole. The highest sequence number
// wins.
//
// UDP gossip carries small records, and only announces larger ones. Every second, a node also compares digests with a
// random peer, so that a node that was unreachable catches up.
const (
	maxRecordSize = gossip.MaxRecordSize // size limit for one record, in bytes
	maxRecords    = gossip.MaxRecords    // per member
	smallRecord   = 700                  // largest signed record that UDP gossip carries, in bytes
	maxRequested  = 1024                 // most records in one request or reply
	replySize     = 1 << 20              // size limit for a reply, in bytes
	buckets       = 64                   // hash buckets in a digest
)

var (
	errOversized = errors.New("too large")
	errReplayed  = errors.New("received before")
)

// record is one member's value in a topic, or one chunk of that value.
type record struct {
	Member string `json:"m"`
	Name   string `json:"p"`
	Seq    uint64 `json:"n"`
	Body   []byte `json:"b,omitempty"`
	Lazy   bool   `json:"z,omitempty"` // see Publish

	hash     uint64    // hash of Member, Name and Seq
	bucket   int       // digest bucket, derived from Name
	raw      []byte    // the record with its signature, as the member sent it
	received time.Time // when the record arrived, on the monotonic clock
}

// recordID identifies a version of a record, and names a member that holds that version.
type recordID struct {
	Member string `json:"m"`
	Name   string `json:"p"`
	Seq    uint64 `json:"n"`
	Holder string `json:"h,omitempty"`
}

// recordRequest asks a peer for records. The From field names the member that is asking.
type recordRequest struct {
	From string     `json:"f"`
	Want []recordID `json:"w"`
	// At is the gossip address to which the reply can be sent. The receiver may not know this address, because a
	// reinstalled node requests records before its peers have accepted it.
	At netip.AddrPort `json:"a,omitzero"`
}

// digest is a hash of all records on a node. If the receiver's own hash differs, the receiver replies with recordIDs.
// This exchange repairs lost gossip sooner than the next push/pull would.
type digest struct {
	From   string `json:"f"`
	Digest uint64 `json:"s"`
	// Buckets holds a 4-byte hash for each group of record names, so that the reply can omit the groups that match.
	// Buckets is empty in small clusters.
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
			s = c.digestLocked()
			if !c.gossip.isLarge() {
				s.Buckets = nil
			}
			return s, p, true
		}
	}
	return s, to, false
}

// digestLocked computes this node's digest. The result does not depend on the order of the records.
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

// compare checks a peer's digest against this node's. If they differ, it returns the IDs of the records in the
// differing buckets.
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

// Publish replaces one of this node's records, or removes it if body is nil. An unchanged body is not sent again.
//
// Set lazy for a record that all nodes publish after the same event. In a cluster of more than 16 nodes, a lazy record
// spreads only by comparison of digests, within about 10 s. That keeps UDP gossip free for urgent records.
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

// Records returns every member's record with the given name, including this node's, sorted by member.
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

// context returns the signature context for one purpose. It includes the cluster's name, so that a signature is not
// valid in any other cluster.
func (c *Cluster) context(use string) string { return "cirque " + use + " of " + c.options.Name }

func (c *Cluster) keep(s record) {
	if c.records[s.Member] == nil {
		c.records[s.Member] = map[string]record{}
	}
	// The digest is the sum of these hashes. With a weak hash such as FNV, changes to two sequence numbers would often
	// cancel out.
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

// receiveRecord verifies and stores a record. A record has no effect unless it is newer than the stored version. If
// relay is set, a newer record is also gossiped to other peers.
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
		return nil
		// Ignore the record, because the member's key is not known yet. The peer will offer it again after this
		// node has met the member.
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

// republishAll recovers after this node has lost track of its sequence number. The argument is a record that this node
// once signed, and that a peer has sent back with an unexpectedly high number. republishAll signs all of this node's
// records again, with still higher numbers.
func (c *Cluster) republishAll(theirs record) {
	c.identity.raiseAbove(theirs.Seq)
	c.pinsChanged = true
	signal(c.wake)
	signal(c.gossip.dirty) // resend the metadata, so that peers learn the new sequence number
	self := c.view.self.Name
	if _, ours := c.records[self][theirs.Name]; !ours {
		c.keep(record{Member: self, Name: theirs.Name}) // an empty record replaces the peer's copy
	}
	for _, s := range c.records[self] {
		c.sign(s)
	}
}

func everyBucket(int) bool { return true }

// recordIDs returns the IDs of all records in the digest buckets that the function `wanted` selects.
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

// missingRecords returns a request for the offered records that are newer than the stored versions. It also returns the
// peer to ask.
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
			continue // requested recently, so the reply should be on its way
		case len(w.Want) == maxRequested:
			continue // the request is full; the next push/pull offers the remaining records again
		}
		c.requests[key] = lastRequest{n.Seq, now}
		w.Want = append(w.Want, recordID{Member: n.Member, Name: n.Name, Seq: n.Seq})
	}
	if len(c.requests) > maxMembers*4 {
		clear(c.requests)
	}
	w.From, w.At = c.view.self.Name, c.gossip.address
	from, ok = c.view.peers[holder]
	return w, from, ok && len(w.Want) > 0
}

// lastRequest remembers the last request for a record, so that the request is not repeated too soon.
type lastRequest struct {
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
	to, ok = c.view.peers[w.From]
	if !to.alive() && w.At.IsValid() {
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
