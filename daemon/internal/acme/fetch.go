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

// Records are grouped into buckets, and a node fetches a peer's records in two steps. First it requests the checksum of
// each bucket. Then, for each bucket that differs, it sends the hashes of the records that it already has. The peer
// replies with the bucket's other records.
//
// The peer remembers nothing between requests. The steps are the same whether the node has missed one change or months
// of them.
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

// recordsReply carries the records that the caller lacks. It may cover only the first few of the requested buckets, and
// the Buckets field says how many.
//
// Each bucket is sent whole, because an ACME order and its certificate share a bucket and must arrive together. A node
// that got only the order would think that the certificate had not been issued yet.
type recordsReply struct {
	Buckets int      `json:"buckets"`
	Records []Record `json:"records"`
}

// fetch copies newer records from a peer, and returns the current digest of the peer's records. Use that digest instead
// of the one from gossip. The gossiped one may be outdated, for example if the peer has restarted with an empty disk.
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
