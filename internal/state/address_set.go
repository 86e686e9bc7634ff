package state

import (
	"encoding/binary"
	"hash/fnv"
	"slices"
	"sort"
)

// AddressSet is an immutable set of backend addresses. It holds their 64-bit hashes in ascending order. Comparing two
// sets, or sending a set to a worker, therefore touches only 8 bytes per backend. With a map instead, these two
// operations took most of the CPU time when a pool of 10 000 backends changed.
type AddressSet []byte

const hashSize = 8

// NewAddressSet returns the set of these addresses, which must be distinct.
func NewAddressSet(addresses ...string) AddressSet {
	hashes := make([]uint64, len(addresses))
	for i, address := range addresses {
		hashes[i] = hashAddress(address)
	}
	slices.Sort(hashes)
	set := make(AddressSet, 0, hashSize*len(hashes))
	for _, h := range hashes {
		set = binary.BigEndian.AppendUint64(set, h)
	}
	return set
}

// Len returns the number of addresses.
func (s AddressSet) Len() int { return len(s) / hashSize }

// Contains reports whether the set has an address.
func (s AddressSet) Contains(address string) bool {
	want := hashAddress(address)
	at := func(i int) uint64 { return binary.BigEndian.Uint64(s[i*hashSize:]) }
	i := sort.Search(s.Len(), func(i int) bool { return at(i) >= want })
	return i < s.Len() && at(i) == want
}

// hashAddress hashes a backend address. The hash function must not change between versions, because old workers get
// their state from a new supervisor.
func hashAddress(address string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(address))
	return h.Sum64()
}
