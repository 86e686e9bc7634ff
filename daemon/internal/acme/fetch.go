package acme

import (
	"bytes"
	"compress/flate"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// A node fetches a peer's records in two steps. First the node requests the checksum of each bucket. Then, for the
// buckets that differ, the node sends the hashes of its own records, and the peer replies with the records whose hashes
// are not listed. The peer keeps no state, and a node that was absent for months uses the same steps as for a single
// change.
const (
	sumsTopic     = "certificates/sums"
	recordsTopic  = "certificates/records"
	bucketsAtOnce = 64        // most buckets per request
	replySize     = 512 << 10 // once a reply has this many bytes of records, no more buckets are added
	maxMessage    = 32 << 20  // bytes after decompression
)

// heldBucket lists the hashes of the records that the caller already has in one bucket.
type heldBucket struct {
	Index  int      `json:"index"`
	Hashes []uint64 `json:"hashes"`
}

// recordsReply carries the records that the caller lacks. A reply may cover only the first few of the requested
// buckets, and Buckets says how many. A reply never splits a bucket, so an order and its certificate arrive together.
// If the order arrived alone, the receiver would think that the certificate still had to be obtained.
type recordsReply struct {
	Buckets int      `json:"buckets"`
	Records []Record `json:"records"`
}

// fetch copies the records for which a peer has a newer version than this node. It returns the current digest of the
// peer's records. The caller cannot rely on the digest that the peer has gossiped, because the peer may have restarted
// and lost its disk since then.
func (r *replicas) fetch(ctx context.Context, peer string) (digest uint64, err error) {
	text, err := r.cluster.Call(ctx, peer, sumsTopic, nil)
	if err != nil {
		return 0, err
	}
	var theirs [buckets]uint64
	if _, err := binary.Decode(text, binary.BigEndian, theirs[:]); err != nil {
		return 0, fmt.Errorf("read the digests of node %s: %w", peer, err)
	}
	var differing []int
	for i, sum := range r.storage.bucketSums() {
		digest += theirs[i]
		if sum != theirs[i] && theirs[i] != 0 {
			differing = append(differing, i)
		}
	}
	for len(differing) > 0 {
		done, err := r.fetchBuckets(ctx, peer, differing[:min(len(differing), bucketsAtOnce)])
		if err != nil {
			return 0, err
		}
		differing = differing[done:]
	}
	return digest, nil
}

// fetchBuckets makes one call, and returns how many of the buckets the reply covered.
func (r *replicas) fetchBuckets(ctx context.Context, peer string, indexes []int) (int, error) {
	secrets := r.cluster.CertificateSecrets()
	text, err := r.cluster.Call(ctx, peer, recordsTopic, pack(r.storage.held(indexes), firstOf(secrets)))
	if err != nil {
		return 0, err
	}
	var reply recordsReply
	if err = unpack(text, secrets, &reply); err == nil && (reply.Buckets < 1 || reply.Buckets > len(indexes)) {
		err = fmt.Errorf("it has %d of %d buckets", reply.Buckets, len(indexes))
	}
	if err == nil {
		err = r.storage.Restore(reply.Records, true)
	}
	if err != nil {
		return 0, fmt.Errorf("read the reply of node %s: %w", peer, err)
	}
	r.storage.accept(reply.Records)
	return reply.Buckets, nil
}

func (r *replicas) replySums([]byte) ([]byte, error) {
	sums := r.storage.bucketSums()
	return binary.Append(nil, binary.BigEndian, sums[:])
}

func (r *replicas) replyRecords(request []byte) ([]byte, error) {
	secrets := r.cluster.CertificateSecrets()
	var held []heldBucket
	if err := unpack(request, secrets, &held); err != nil {
		return nil, fmt.Errorf("read the request: %w", err)
	}
	var reply recordsReply
	for size := 0; reply.Buckets < len(held) && size < replySize; reply.Buckets++ {
		b := held[reply.Buckets]
		if b.Index < 0 || b.Index >= buckets {
			return nil, errors.New("read the request: no such bucket")
		}
		for _, one := range r.storage.recordsMissingFrom(b) {
			reply.Records, size = append(reply.Records, one), size+len(one.Body)
		}
	}
	return pack(reply, firstOf(secrets)), nil
}

func (s *Storage) bucketSums() [buckets]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records.sums
}

func (s *Storage) held(indexes []int) (all []heldBucket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, i := range indexes {
		b := heldBucket{Index: i}
		for _, e := range s.records.buckets[i] {
			b.Hashes = append(b.Hashes, e.hash)
		}
		all = append(all, b)
	}
	return all
}

// recordsMissingFrom returns the records that this node has in a bucket, except those whose hashes the peer listed in
// b.
func (s *Storage) recordsMissingFrom(b heldBucket) (all []Record) {
	held := make(map[uint64]bool, len(b.Hashes))
	for _, hash := range b.Hashes {
		held[hash] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.records.buckets[b.Index] {
		if !held[e.hash] {
			all = append(all, e.Record)
		}
	}
	return all
}

// pack encodes, compresses and encrypts a message. Compression pays off because the certificates share the same chain.
func pack(message any, secret []byte) []byte {
	var b bytes.Buffer
	w, err := flate.NewWriter(&b, flate.BestSpeed)
	if err == nil {
		err = errors.Join(json.NewEncoder(w).Encode(message), w.Close())
	}
	if err != nil {
		// This cannot happen: the compression level is valid, records contain valid JSON, and writes to a buffer never
		// fail.
		panic("acme: " + err.Error())
	}
	return seal(b.Bytes(), secret)
}

func unpack(body []byte, secrets [][]byte, message any) error {
	text, err := unseal(body, secrets)
	if err != nil {
		return err
	}
	return json.NewDecoder(io.LimitReader(flate.NewReader(bytes.NewReader(text)), maxMessage)).Decode(message)
}
