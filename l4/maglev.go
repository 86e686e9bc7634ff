package l4

import (
	"hash/fnv"
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// A share describes one backend's claim on a service's ring.
type share struct {
	name   string // the same on every node
	weight int    // relative size of the share; 0 means no share
	active bool   // if false, the other backends take over this share
}

// ring returns one entry for each of the steering.Rows ring positions. The entry is an index into the shares slice, and
// identifies the backend that takes new flows at that position. It is -1 if no backend does. The algorithm is Google's
// Maglev hashing (NSDI 2016, section 3.4) with weights.
//
// The positions are first divided among all backends, and then the inactive backends' positions are reassigned. So when
// a backend stops taking flows, only its own positions move. The order of shares does not affect the result.
func ring(shares []share) []int16 {
	places := make([]int16, steering.Rows)
	for i := range places {
		places[i] = -1
	}
	claimants := claimantsOf(shares)
	if len(claimants) == 0 {
		return places
	}
	divide(places, claimants)
	reassign(places, shares, claimants)
	return places
}

// A claimant is a backend that claims free places of the ring.
type claimant struct {
	share          int16
	name           uint64 // hash of the share's name
	place          uint32 // next position to try
	step           uint32 // distance between successive positions
	weight, credit int
}

func claimantsOf(shares []share) []claimant {
	var claimants []claimant
	for i, s := range shares {
		if s.weight <= 0 {
			continue
		}
		h := fnv.New64a()
		h.Write([]byte(s.name))
		name := mix(h.Sum64())
		claimants = append(claimants, claimant{
			share: int16(i), name: name, weight: s.weight,
			place: uint32(name>>32) % steering.Rows, step: uint32(mix(name))%(steering.Rows-1) + 1,
		})
	}
	slices.SortFunc(claimants, func(a, b claimant) int { return compareNames(shares[a.share].name, shares[b.share].name) })
	return claimants
}

func compareNames(a, b string) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

// divide assigns every ring position to a backend. The backends take turns claiming their next free position. The one
// with the highest weight gets a turn in every round, and the others less often, in proportion to their weights.
func divide(places []int16, claimants []claimant) {
	heaviest := 0
	for _, t := range claimants {
		heaviest = max(heaviest, t.weight)
	}
	for left := len(places); ; {
		for i := range claimants {
			t := &claimants[i]
			t.credit += t.weight
			if t.credit < heaviest {
				continue
			}
			t.credit -= heaviest
			for places[t.place] >= 0 {
				t.advance()
			}
			places[t.place] = t.share
			left--
			if left == 0 {
				return
			}
		}
	}
}

func (t *claimant) advance() {
	t.place += t.step
	if t.place >= steering.Rows {
		t.place -= steering.Rows
	}
}

// reassign gives the positions of inactive backends to the active ones. It uses rendezvous hashing, so that when one
// more backend becomes inactive, only that backend's positions move.
func reassign(places []int16, shares []share, claimants []claimant) {
	var members []steering.Member
	var keys []uint64
	var index []int16
	for _, t := range claimants {
		if shares[t.share].active {
			members, keys, index = append(members, steering.Member{Weight: t.weight}), append(keys, t.name), append(index, t.share)
		}
	}
	if len(members) == len(claimants) {
		return
	}
	log := logs()
	for place, s := range places {
		if shares[s].active {
			continue
		}
		places[place] = -1
		if w := winner(members, keys, mix(uint64(place)), log); w >= 0 {
			places[place] = index[w]
		}
	}
}
