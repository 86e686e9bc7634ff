package l4

import (
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
)

// A division is a ring that has been divided among shares. It is immutable, and serves all services with these shares.
type division struct {
	shares []share
	places []int16 // for each place, an index into shares, or -1
	sizes  []int   // number of places of each share
}

// A plannedRing names the backend for new flows at each place of a service's ring. The entries themselves take 512 KiB,
// so they exist only in the kernel.
type plannedRing struct {
	*division
	numbers []uint32 // number of the backend behind each share
}

// at returns the number of the backend at a place, or 0.
func (r plannedRing) at(place int) uint32 {
	if r.division == nil || r.places[place] < 0 {
		return 0
	}
	return r.numbers[r.places[place]]
}

func (r plannedRing) equal(o plannedRing) bool {
	if r.division == nil || o.division == nil {
		return r.division == o.division
	}
	if r.division == o.division && slices.Equal(r.numbers, o.numbers) {
		return true
	}
	for place := range r.places {
		if r.at(place) != o.at(place) {
			return false
		}
	}
	return true
}

// sizesByNumber returns how many places each backend has.
func (r plannedRing) sizesByNumber() map[uint32]int {
	sizes := make(map[uint32]int, len(r.numbers))
	for i, n := range r.numbers {
		sizes[n] = r.sizes[i]
	}
	return sizes
}

// ringOf returns the ring that has the backend at(place) at each place.
func ringOf(at func(place int) uint32) plannedRing {
	r, index := plannedRing{division: &division{places: make([]int16, steering.Rows)}}, map[uint32]int16{}
	for place := range r.places {
		n := at(place)
		i, known := index[n]
		if !known {
			i = int16(len(r.numbers))
			index[n], r.numbers, r.sizes = i, append(r.numbers, n), append(r.sizes, 0)
		}
		r.places[place] = i
		r.sizes[i]++
	}
	return r
}

// divisionFor divides a ring among shares, unless one of the known rings has these shares.
func divisionFor(shares []share, known ...map[uint32]plannedRing) *division {
	for _, rings := range known {
		for _, r := range rings {
			if r.shares != nil && slices.Equal(r.shares, shares) {
				return r.division
			}
		}
	}
	d := &division{shares: shares, places: ring(shares), sizes: make([]int, len(shares))}
	for _, i := range d.places {
		if i >= 0 {
			d.sizes[i]++
		}
	}
	return d
}
