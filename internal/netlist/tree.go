package netlist

import (
	"net/netip"
	"slices"
	"sort"
)

// Tree finds the longest prefix that contains an address. Unlike a List, it keeps networks that lie within others. A Tree
// never changes.
type Tree struct {
	networks []netip.Prefix // sorted by outerFirst
	parents  []int32        // the index of the smallest network around each, or -1
}

// NewTree builds a Tree from masked prefixes. It modifies and reuses the slice.
func NewTree(all []netip.Prefix) Tree {
	slices.SortFunc(all, outerFirst)
	t := Tree{networks: slices.Compact(all)}
	t.parents = make([]int32, len(t.networks))
	for i, p := range t.networks {
		t.parents[i] = int32(t.around(i-1, p.Addr()))
	}
	return t
}

// Longest returns the length of the longest prefix that contains the address, or -1.
func (t Tree) Longest(a netip.Addr) int {
	a = a.WithZone("")
	after := sort.Search(len(t.networks), func(i int) bool { return a.Less(t.networks[i].Addr()) })
	if i := t.around(after-1, a); i >= 0 {
		return t.networks[i].Bits()
	}
	return -1
}

// around returns the first network that contains a on the way from network i to its outermost parent, or -1.
func (t Tree) around(i int, a netip.Addr) int {
	for i >= 0 && !t.networks[i].Contains(a) {
		i = int(t.parents[i])
	}
	return i
}
