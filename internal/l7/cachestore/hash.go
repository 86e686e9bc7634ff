package cachestore

import (
	"crypto/rand"

	"github.com/cirque-lb/lb/internal/siphash"
)

// newSeed makes the hashes of each shared memory area unpredictable, so that clients cannot select URLs that share a
// bucket.
func newSeed() siphash.Key {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return siphash.NewKey(b)
}
