package bpf

import (
	"encoding/binary"
	"net/netip"
)

// These constants describe the layout of the blocklist array, which is the inner map of the BPF map "listed". Each
// array entry holds ListedWords words; see protect.h.
const (
	ListedWords  = 4
	listedHeader = 1 << 24 / (64 * ListedWords)
	listedRanges = listedHeader + 1

	// MaxListed is the maximum number of networks in a list.
	MaxListed = 1 << 22
)

// ListedEntries returns the size of the inner map for n networks.
func ListedEntries(n int) uint32 { return uint32(listedRanges + n) }

// WriteListed fills the zeroed memory of the inner map. The networks are sorted, IPv4 first, and none contains another.
func WriteListed(words []uint64, networks []netip.Prefix) {
	for i, p := range networks {
		a, hostBits := p.Addr().As16(), p.Addr().BitLen()-p.Bits()
		high, low := binary.BigEndian.Uint64(a[:]), binary.BigEndian.Uint64(a[8:])
		lastHigh, lastLow := high|(1<<max(hostBits-64, 0)-1), low|(1<<hostBits-1)
		copy(words[(listedRanges+i)*ListedWords:], []uint64{high, low, lastHigh, lastLow})

		first, last, family := high>>32, lastHigh>>32, 1
		if p.Addr().Is4() {
			first, last, family = low>>8, lastLow>>8, 0
		}
		words[listedHeader*ListedWords+family]++
		for bit := first; bit <= min(last, first+1<<24-1); bit++ {
			if word := &words[bit%(1<<24)/64]; bit%64 == 0 && bit+63 <= last {
				*word, bit = 1<<64-1, bit+63
			} else {
				*word |= 1 << (bit % 64)
			}
		}
	}
}
