package flowsync

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

const (
	partSize   = 64 << 10 // bytes of a gossip record
	listFlows  = 512      // connections in a flowList, which takes 5.5 KiB then
	maxOrphans = 65536    // connections of failed nodes
)

// A record is a list of JSON lines in several gossip records. Each of them is valid alone, because they arrive separately.
type record struct {
	name  string
	parts int
}

var (
	stateRecord = record{"transitions", 2}
	flowRecord  = record{"service-flows", 4} // 22 528 connections
	ringRecord  = record{"service-rings", 8} // each different ring in transition takes 1 to 40 KiB
)

func (r record) part(i int) string { return fmt.Sprint(r.name, "/", i) }

func (r record) remove(g Gossip) error {
	_, _, err := publish[state](g, r, nil)
	return err
}

// publish replaces the record of this node. It returns how many items have fitted, and their size in bytes.
// The items that do not fit are the last ones, and those that exceed a part alone.
func publish[T any](g Gossip, r record, items []T) (published, size int, err error) {
	bodies, at := make([][]byte, r.parts), 0
	for _, item := range items {
		line, err := json.Marshal(item)
		if err != nil {
			return 0, 0, err
		}
		if len(line) >= partSize {
			continue
		}
		if len(bodies[at])+len(line) >= partSize {
			if at++; at == r.parts {
				break
			}
		}
		bodies[at] = append(append(bodies[at], line...), '\n')
		published, size = published+1, size+len(line)
	}
	for i, body := range bodies {
		err = errors.Join(err, g.Publish(r.part(i), body, false))
	}
	return published, size, err
}

// A reader decodes a record of all members. It parses only the parts that have changed.
type reader[T any] struct {
	record
	last  map[[2]string]decoded[T] // by member and part
	alive map[string]bool
}

type decoded[T any] struct {
	body  []byte
	items []T
}

// read returns the items by member, for living members and for others. It ignores lines in the format of another version.
func (r *reader[T]) read(g Gossip) (living, failed map[string][]T) {
	living, failed, r.alive = map[string][]T{}, map[string][]T{}, map[string]bool{}
	kept := map[[2]string]decoded[T]{}
	for i := range r.parts {
		for _, got := range g.Records(r.part(i)) {
			key := [2]string{got.Member, got.Part}
			one := r.last[key]
			if !bytes.Equal(one.body, got.Body) {
				one = decoded[T]{body: got.Body}
				for line := range bytes.Lines(got.Body) {
					if item := new(T); json.Unmarshal(line, item) == nil {
						one.items = append(one.items, *item)
					}
				}
			}
			into := failed
			if kept[key] = one; got.Alive {
				into, r.alive[got.Member] = living, true
			}
			into[got.Member] = append(into[got.Member], one.items...)
		}
	}
	r.last = kept
	return living, failed
}

// isAlive reports whether the last read found the record of a living member.
func (r *reader[T]) isAlive(member string) bool { return r.alive[member] }

// state is what each node with such a service publishes. Its transitions have a line of their own, because with bpf.Services
// services each of the two lists nearly fills a part.
type state struct {
	Doubts      []doubt               `json:"doubts,omitempty"` // see election
	Newcomer    bool                  `json:"newcomer,omitempty"`
	Returns     int                   `json:"returns,omitempty"`
	Transitions []steering.Transition `json:"transitions,omitempty"`
}

// joinStates makes one state of the lines of each member.
func joinStates(lines map[string][]state) map[string]state {
	states := make(map[string]state, len(lines))
	for name, list := range lines {
		if len(list) > 0 {
			one := list[0]
			one.Transitions = list[len(list)-1].Transitions
			states[name] = one
		}
	}
	return states
}

// byService returns since when the node doubts each ring, and in which ones it avoids a backend.
func (s state) byService() (doubted map[steering.VIP]time.Time, avoids map[steering.VIP]bool) {
	doubted, avoids = map[steering.VIP]time.Time{}, map[steering.VIP]bool{}
	for _, d := range s.Doubts {
		for _, vip := range d.VIPs {
			doubted[vip] = d.Since
		}
	}
	for _, t := range s.Transitions {
		avoids[t.VIP] = len(t.Avoids) > 0
	}
	return doubted, avoids
}

// A flowList is a part of a steering.RecordedFlows.
type flowList struct {
	VIP     steering.VIP `json:"vip"`
	Backend netip.Addr   `json:"backend"`
	Hashes  []byte       `json:"hashes"`            // 8 bytes each, big-endian
	Orphans bool         `json:"orphans,omitempty"` // a node that has failed recorded them, so their end stays unknown
}

func packFlows(all []steering.RecordedFlows) (lists []flowList) {
	for _, f := range all {
		for hashes := range slices.Chunk(f.Hashes, listFlows) {
			l := flowList{VIP: f.VIP, Backend: f.Backend}
			for _, hash := range hashes {
				l.Hashes = binary.BigEndian.AppendUint64(l.Hashes, hash)
			}
			lists = append(lists, l)
		}
	}
	return lists
}

func unpackFlows(lists []flowList) (all []steering.RecordedFlows) {
	for _, l := range lists {
		f := steering.RecordedFlows{VIP: l.VIP, Backend: l.Backend}
		for rest := l.Hashes; len(rest) >= 8; rest = rest[8:] {
			f.Hashes = append(f.Hashes, binary.BigEndian.Uint64(rest))
		}
		all = append(all, f)
	}
	return all
}

func count(lists []flowList) (flows int) {
	for _, l := range lists {
		flows += len(l.Hashes) / 8
	}
	return flows
}

// addOrphans appends the connections of more that orphans lacks, up to maxOrphans in all.
func addOrphans(orphans, more []flowList) []flowList {
	if len(more) == 0 {
		return orphans
	}
	known := map[uint64]bool{}
	for _, f := range unpackFlows(orphans) {
		for _, hash := range f.Hashes {
			known[hash] = true
		}
	}
	added := unpackFlows(more)
	for i := range added {
		added[i].Hashes = slices.DeleteFunc(added[i].Hashes, func(hash uint64) bool {
			omit := known[hash] || len(known) >= maxOrphans
			known[hash] = true
			return omit
		})
	}
	for _, l := range packFlows(added) {
		l.Orphans = true
		orphans = append(orphans, l)
	}
	return orphans
}

// A ringList has the services whose steering.Ring is the same. Those of one pool usually share it.
type ringList struct {
	VIPs     []steering.VIP `json:"vips"`
	Digest   uint64         `json:"digest"`
	Backends []netip.Addr   `json:"backends,omitempty"`
	Previous []byte         `json:"previous,omitempty"` // 2 bytes for each place, big-endian, compressed by DEFLATE
}

// packRings sorts by size, so that the most rings fit.
func packRings(rings []steering.Ring) []ringList {
	byContent := map[string]*ringList{}
	for _, r := range rings {
		places, _ := binary.Append(nil, binary.BigEndian, r.Previous) // it fails only for other types
		key := fmt.Sprint(r.Digest, " ") + string(places)
		if byContent[key] == nil {
			byContent[key] = &ringList{Digest: r.Digest, Backends: r.Backends, Previous: deflate(places)}
		}
		byContent[key].VIPs = append(byContent[key].VIPs, r.VIP)
	}
	var lists []ringList
	for _, key := range slices.Sorted(maps.Keys(byContent)) {
		lists = append(lists, *byContent[key])
	}
	slices.SortStableFunc(lists, func(a, b ringList) int { return len(a.Previous) - len(b.Previous) })
	return lists
}

func deflate(plain []byte) []byte {
	if len(plain) == 0 {
		return nil
	}
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.DefaultCompression) // the level is valid
	_, _ = w.Write(plain)                                      // a Buffer accepts all
	_ = w.Close()
	return packed.Bytes()
}

// unpackRings omits rings that have not steering.Rows places.
func unpackRings(lists []ringList) (rings []steering.Ring) {
	for _, l := range lists {
		var previous []uint16
		if len(l.Previous) > 0 {
			previous = make([]uint16, steering.Rows)
			if binary.Read(flate.NewReader(bytes.NewReader(l.Previous)), binary.BigEndian, previous) != nil {
				continue
			}
		}
		for _, vip := range l.VIPs {
			rings = append(rings, steering.Ring{VIP: vip, Digest: l.Digest, Backends: l.Backends, Previous: previous})
		}
	}
	return rings
}
