package h2

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

func idsOf(set *streamSet) (ids []uint32) {
	for s := range set.all() {
		ids = append(ids, s.id)
	}
	slices.Sort(ids)
	return ids
}

func TestAStreamSetAgreesWithAMapWhateverIDsThePeerSelects(t *testing.T) {
	for _, step := range []uint32{2, 6, 64, 1 << 18} { // with the last, all IDs share one slot
		random := rand.New(rand.NewPCG(1, uint64(step)))
		var set streamSet
		model := map[uint32]*Stream{}
		for id := uint32(1); id < 1000*step; id += step {
			model[id] = &Stream{id: id}
			set.add(model[id])
			ids := slices.Sorted(maps.Keys(model))
			if got := idsOf(&set); !slices.Equal(got, ids) || set.len != len(ids) {
				t.Fatalf("step %d: the set has %d streams, %v, want %v", step, set.len, got, ids)
			}
			other := ids[random.IntN(len(ids))]
			if random.IntN(4) > 0 {
				set.remove(model[other])
				delete(model, other)
			}
			for _, id := range []uint32{id, id - 1, id + step, other} {
				if set.get(id) != model[id] {
					t.Fatalf("step %d: stream %d is %v, want %v", step, id, set.get(id), model[id])
				}
			}
		}
	}
}

func TestCollidingStreamsGoIntoAMapThatAnIdleConnectionDoesNotKeep(t *testing.T) {
	const streams = 1000
	for step, collided := range map[uint32]int{2: 0, 1 << 18: streams - 1} {
		var set streamSet
		for i := range uint32(streams) {
			set.add(&Stream{id: 1 + i*step})
		}
		if len(set.collided) != collided || len(set.slots) > 4*streams {
			t.Errorf("step %d: %d slots and %d streams in the map, want %d there", step, len(set.slots), len(set.collided), collided)
		}
		for s := range set.all() {
			set.remove(s)
		}
		if set.len != 0 || set.collided != nil {
			t.Errorf("step %d: %d streams and the map %v are left", step, set.len, set.collided)
		}
	}
}

func TestAStreamSetThatGrowsDuringALoopYieldsNoRemovedStream(t *testing.T) {
	var set streamSet
	first := []*Stream{{id: 1}, {id: 3}, {id: 1 + 2*minSlots}, {id: 3 + 2*minSlots}}
	for _, s := range first {
		set.add(s)
	}
	var got []uint32
	for s := range set.all() {
		got = append(got, s.id)
		if s == first[0] {
			set.add(&Stream{id: 101})
			set.remove(first[1])
			set.remove(first[2])
		}
	}
	if want := []uint32{1, first[3].id}; !slices.Equal(got, want) {
		t.Errorf("got the streams %v, want %v", got, want)
	}
}
