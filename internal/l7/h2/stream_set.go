package h2

import "iter"

// streamSet holds a connection's open streams by their IDs. IDs are usually consecutive odd numbers, so they need no hash
// function, and a lookup is several times as fast as in a map.
//
// A peer can select IDs that share a slot. So slots have no chains: a stream whose slot is taken goes into a map, and no
// lookup costs more than one slot and that map.
type streamSet struct {
	slots    []*Stream // at most half full; the length is a power of two
	collided map[uint32]*Stream
	len      int
}

const minSlots = 8

func (set *streamSet) slot(id uint32) **Stream { return &set.slots[int(id/2)&(len(set.slots)-1)] }

// get returns the stream with an ID, or nil.
func (set *streamSet) get(id uint32) *Stream {
	if set.len == 0 {
		return nil
	}
	if s := *set.slot(id); s != nil && s.id == id {
		return s
	}
	if len(set.collided) == 0 {
		return nil
	}
	return set.collided[id]
}

func (set *streamSet) add(s *Stream) {
	if 2*set.len >= len(set.slots) {
		set.grow()
	}
	set.len++
	if slot := set.slot(s.id); *slot == nil {
		*slot = s
		return
	}
	if set.collided == nil {
		set.collided = map[uint32]*Stream{}
	}
	set.collided[s.id] = s
}

func (set *streamSet) grow() {
	larger := streamSet{slots: make([]*Stream, max(minSlots, 2*len(set.slots)))}
	for s := range set.all() {
		larger.add(s)
	}
	*set = larger
}

// remove removes a stream that is in the set.
func (set *streamSet) remove(s *Stream) {
	if slot := set.slot(s.id); *slot == s {
		*slot = nil
	} else {
		delete(set.collided, s.id)
	}
	set.len--
	if set.len == 0 {
		set.collided = nil // an idle connection keeps only the slots
	}
}

// all yields the streams in no particular order. As with a map, the caller may add and remove streams meanwhile.
func (set *streamSet) all() iter.Seq[*Stream] {
	return func(yield func(*Stream) bool) {
		slots, collided := set.slots, set.collided // after grow, these may still hold streams that were removed
		for _, s := range slots {
			if s != nil && set.get(s.id) == s && !yield(s) {
				return
			}
		}
		for id, s := range collided {
			if set.get(id) == s && !yield(s) {
				return
			}
		}
	}
}
