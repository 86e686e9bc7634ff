package l4

import (
	"hash/fnv"
	"math/bits"
	"slices"
	"sync"

	"github.com/cirque-lb/lb/internal/steering"
)

// maxChain is how many owners a row has: the current one and two previous ones.
const maxChain = 3

// Owners returns, for each row, the index of the member that takes new connections, or -1. It uses weighted rendezvous
// hashing. When a member leaves, only that member's rows move, and the member gets exactly those rows back when it
// rejoins. The computation uses only integers, so every machine gets the same result.
func Owners(members []steering.Member) []int16 {
	keys, log := keysOf(members), logs()
	owners := make([]int16, steering.Rows)
	for row := range owners {
		owners[row] = int16(winner(members, keys, mix(uint64(row)), log))
	}
	return owners
}

func keysOf(members []steering.Member) []uint64 {
	keys := make([]uint64, len(members))
	for i, m := range members {
		h := fnv.New64a()
		h.Write([]byte(m.Name))
		keys[i] = mix(h.Sum64())
	}
	return keys
}

// winner returns the index of the member that owns a row, or -1 if no member has any weight. Each member's key is
// hashed with the row, and the hash is read as a number u between 0 and 1. The member with the lowest -log(u)/weight
// wins.
func winner(members []steering.Member, keys []uint64, row uint64, log *logTable) int {
	best, bestHash, bestCost := -1, uint64(0), uint64(0)
	for i, key := range keys {
		weight := members[i].Share()
		if weight <= 0 {
			continue
		}
		hash := mix(key ^ row)
		if best >= 0 && weight == members[best].Share() {
			// The common case needs no logarithm: -log(u) falls as the hash rises.
			if hash > bestHash {
				best, bestHash, bestCost = i, hash, 0
			}
			continue
		}
		cost := log.minus(hash)
		if best >= 0 && bestCost == 0 {
			bestCost = log.minus(bestHash)
		}
		if best < 0 || cost*uint64(members[best].Share()) < bestCost*uint64(weight) {
			best, bestHash, bestCost = i, hash, cost
		}
	}
	return best
}

// mix is the finaliser of splitmix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

const logBits = 11

// logTable holds log2(1 + i/2^logBits) with 32 fractional bits.
type logTable [1<<logBits + 1]uint64

var logs = sync.OnceValue(func() *logTable {
	var t logTable
	for i := range t {
		t[i] = log2(uint64(1)<<62 + uint64(i)<<(62-logBits))
	}
	return &t
})

// log2 computes a binary logarithm in fixed-point arithmetic. The input x is between 1 and 2, and has 62 fractional
// bits. The result has 32 fractional bits. The loop squares x repeatedly, and gets one bit of the result each time.
func log2(x uint64) (bitsOfLog uint64) {
	if x>>63 == 1 {
		return 1 << 32
	}
	for range 32 {
		hi, lo := bits.Mul64(x, x)
		x = hi<<2 | lo>>62
		bitsOfLog <<= 1
		if x>>63 == 1 {
			bitsOfLog |= 1
			x >>= 1
		}
	}
	return bitsOfLog
}

// minus returns -log2(hash / 2^64) with 32 fractional bits; never 0.
func (t *logTable) minus(hash uint64) uint64 {
	if hash == 0 {
		return 65 << 32
	}
	zeros := bits.LeadingZeros64(hash)
	rest := hash << zeros << 1 // the bits after the leading one
	i := rest >> (64 - logBits)
	between := rest << logBits >> 32
	fraction := t[i] + (t[i+1]-t[i])*between>>32
	return max(1, uint64(zeros+1)<<32-fraction)
}

// A chain lists the owners of a row. The current owner comes first, or -1 if there is none. The previous owners follow,
// newest first, and unused entries at the end are -1.
type chain [maxChain]int16

var noChain = chain{-1, -1, -1}

// chains computes the chain of every row. The epochs must be ordered newest first. It also returns a list of all
// members, and the entries of a chain are indexes into that list. If a member is in several epochs, the list holds its
// newest record.
//
// Dead members, which the gone argument lists, are never previous owners, because their sockets no longer exist.
//
// A host that has rebooted since it owned a row comes last in the chain, because the reboot ended its connections. It
// stays in the chain because nodes that had not yet heard of the reboot may have sent it new connections.
//
// If a row has more previous owners than fit, some must be dropped. The comment on the precedence type explains which.
func chains(epochs []steering.Epoch, gone []string, owners func(steering.Epoch) []int16) ([]steering.Member, []chain) {
	members, present, rebooted := membersOf(epochs, gone)
	rows := make([]chain, steering.Rows)
	for row, owner := range owners(epochs[0]) {
		rows[row] = noChain
		if owner >= 0 {
			rows[row][0] = present[0][owner]
		}
	}
	p := precedence{members: members, keys: keysOf(members), listed: int16(len(epochs[0].Members))}
	for i, e := range epochs[1:] {
		addOwners(rows, owners(e), present[i+1], p.preempt)
	}
	for i, e := range epochs {
		if rebooted[i] != nil {
			addOwners(rows, owners(e), rebooted[i], func(*chain, int, int16) {})
		}
	}
	return members, rows
}

// membersOf merges the members of all epochs into one list, in which each name appears once.
//
// The other two results say where member i of epoch e is in that list. Normally the index is in present[e][i]. If the
// member has rebooted since epoch e, the index is in rebooted[e][i] instead. Unused entries are -1, and so are the
// entries of dead members in earlier epochs. If no member of epoch e has rebooted, rebooted[e] is nil.
func membersOf(epochs []steering.Epoch, gone []string) (members []steering.Member, present, rebooted [][]int16) {
	byName := map[string]int{}
	present, rebooted = make([][]int16, len(epochs)), make([][]int16, len(epochs))
	for newest, e := range epochs {
		present[newest] = slices.Repeat([]int16{-1}, len(e.Members))
		for i, m := range e.Members {
			at, known := byName[m.Name]
			if !known {
				at = len(members)
				byName[m.Name] = at
				members = append(members, m)
			}
			switch {
			case newest > 0 && slices.Contains(gone, m.Name):
			case members[at].Boot == m.Boot:
				present[newest][i] = int16(at)
			default:
				if rebooted[newest] == nil {
					rebooted[newest] = slices.Repeat([]int16{-1}, len(e.Members))
				}
				rebooted[newest][i] = int16(at)
			}
		}
	}
	return members, present, rebooted
}

// addOwners appends to each row's chain the node that owned the row in one epoch. If a chain has no room, it calls
// full() instead. An epoch numbers its members differently from the chains: its member i is stored as index[i].
func addOwners(rows []chain, owners, index []int16, full func(c *chain, row int, owner int16)) {
	for row, owner := range owners {
		if owner >= 0 && index[owner] >= 0 && !rows[row].add(index[owner]) {
			full(&rows[row], row, index[owner])
		}
	}
}

// add appends a previous owner, unless the chain already holds that owner. It returns false if there is no room.
func (c *chain) add(owner int16) bool {
	for i, o := range c {
		if o == owner {
			return true
		}
		if o < 0 && i > 0 {
			c[i] = owner
			return true
		}
	}
	return false
}

// precedence decides which previous owners stay in a full chain.
//
// A previous owner that is still a member can do without its place in the chain, because it can publish its connections
// as pinned flows. A node that was removed from the cluster may still serve connections too. But it has lost its
// supervisor, so it cannot publish them. A removed node therefore takes precedence over a member.
//
// Among several removed nodes, the one that wins the row's rendezvous hash stays. That node owned the row while all of
// them were members. The others owned the row only briefly, between two removals.
//
// The decision depends on the epochs alone, so the nodes agree without clocks.
type precedence struct {
	members []steering.Member
	keys    []uint64
	listed  int16 // members[:listed] belong to the current epoch
}

// preempt handles a previous owner that does not fit into a full chain. If that owner takes precedence over the last
// entry, c[2], it replaces that entry. c[1] is never replaced, because that node lost the row most recently and may not
// have published its pinned flows yet.
func (p precedence) preempt(c *chain, row int, older int16) {
	if p.precedes(older, c[2], row) {
		c[2] = older
	}
}

// precedes reports whether the older owner should take the newer owner's place in a full chain. A removed node wins
// against a member of the current epoch, and between two removed nodes the rendezvous hash decides. See precedence.
func (p precedence) precedes(older, newer int16, row int) bool {
	if older < p.listed || newer < p.listed {
		return older >= p.listed
	}
	pair := []steering.Member{p.members[newer], p.members[older]}
	return winner(pair, []uint64{p.keys[newer], p.keys[older]}, mix(uint64(row)), logs()) == 1
}

// pack encodes a row for the programs as 16-bit peer numbers, with the current owner in the lowest bits. 0 means no
// owner.
func (c chain) pack(local []uint16) (row uint64) {
	for i, o := range c {
		if o >= 0 {
			row |= uint64(local[o]) << (16 * i)
		}
	}
	return row
}
