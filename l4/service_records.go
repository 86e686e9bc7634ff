package l4

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cilium/ebpf"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

// RecordedFlows returns the established connections that this node has recorded in the transitions of its services, and
// whose clients have not closed them. The result is sorted by VIP, backend and hash.
func (d *Datapath) RecordedFlows() ([]steering.RecordedFlows, error) {
	d.mu.Lock()
	idle := d.kernel == nil || len(d.transitions.changed) == 0
	d.mu.Unlock()
	if idle {
		return nil, nil
	}
	hashes := map[uint32][]uint64{}
	err := d.kernel.eachRecord(func(hash *uint64, record *uint32) {
		if *record&(bpf.RecordEstablished|bpf.RecordClosed) == bpf.RecordEstablished {
			hashes[*record] = append(hashes[*record], *hash)
		}
	})
	if err != nil {
		return nil, err
	}
	all := d.nameBackends(hashes)
	for i, f := range all {
		slices.Sort(f.Hashes)
		all[i].Hashes = slices.Compact(f.Hashes)
	}
	slices.SortFunc(all, func(a, b steering.RecordedFlows) int {
		return cmp.Or(a.VIP.Compare(b.VIP), a.Backend.Compare(b.Backend))
	})
	return all, nil
}

// eachRecord calls f with the records of this node, and with most of the open ones twice.
func (k *kernel) eachRecord(f func(hash *uint64, record *uint32)) error {
	return errors.Join(eachEntry(k.Flows, f), eachEntry(k.OpenFlows, f))
}

// nameBackends replaces records by the service and the backend that they refer to, and omits those that are void.
func (d *Datapath) nameBackends(hashes map[uint32][]uint64) (all []steering.RecordedFlows) {
	d.mu.Lock()
	defer d.mu.Unlock()
	vips := map[uint32]steering.VIP{}
	for vip, s := range d.directServices() {
		if _, known := d.transitions.changed[s.number]; known {
			vips[s.number] = vip
		}
	}
	for record, list := range hashes {
		b := d.applied.backends[record&bpf.RecordBackend]
		if vip, known := vips[b.service]; known && record == d.kernel.openRecord(record&bpf.RecordBackend) {
			all = append(all, steering.RecordedFlows{VIP: vip, Backend: b.address.Addr(), Hashes: list})
		}
	}
	return all
}

// openRecord returns the record of an established connection to a backend.
func (k *kernel) openRecord(backend uint32) uint32 {
	return backend | bpf.RecordEstablished | uint32(k.loadBackend(backend).Life)<<16
}

// FollowFlows replaces the connections that other nodes have recorded. It ignores those of unknown services and backends,
// and those beyond bpf.Flows. If flows is not complete, it removes none.
func (d *Datapath) FollowFlows(flows []steering.RecordedFlows, complete bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.kernel == nil {
		return nil
	}
	if d.peerFlows == nil {
		have := map[uint64]uint32{}
		if err := eachEntry(d.kernel.PeerFlows, func(hash *uint64, record *uint32) { have[*hash] = *record }); err != nil {
			return err
		}
		d.peerFlows = have
	}
	want := d.recordsOf(flows)
	for hash := range d.peerFlows {
		if complete && want[hash] == 0 {
			if err := deleteRecord(d.kernel.PeerFlows, hash); err != nil {
				return err
			}
			delete(d.peerFlows, hash)
		}
	}
	for hash, record := range want {
		if have := d.peerFlows[hash]; have == record || have == 0 && len(d.peerFlows) == bpf.Flows {
			continue
		}
		if err := d.kernel.PeerFlows.Put(hash, record); err != nil {
			return fmt.Errorf("write the record of a connection: %w", err)
		}
		d.peerFlows[hash] = record
	}
	return d.markRecordedPlaces(flows)
}

// markRecordedPlaces makes the program look up segments in each place for which a peer has a record. This node has missed
// the changes of that place if they were undone before they reached it, or if it has seen them in another order.
func (d *Datapath) markRecordedPlaces(flows []steering.RecordedFlows) error {
	services, marked := d.directServices(), map[uint32][]uint64{}
	for _, f := range flows {
		s, known := services[f.VIP]
		if !known || !d.transitions.held[s.number] { // late records must not begin another transition
			continue
		}
		for _, hash := range f.Hashes {
			if i := rowOf(hash); d.applied.rings[s.number][i]>>16 == 0 {
				if marked[s.number] == nil {
					marked[s.number] = slices.Clone(d.applied.rings[s.number])
				}
				marked[s.number][i] = inTransition(marked[s.number][i])
			}
		}
	}
	for number, places := range marked {
		since, known := d.transitions.changed[number]
		if !known {
			since = time.Now()
		}
		if err := d.rewriteRing(number, places, since); err != nil { // new connections must not prolong a transition
			return err
		}
	}
	return nil
}

// recordedPlaces returns the places of the open connections that this node or a peer has recorded, by service.
func (d *Datapath) recordedPlaces() (map[uint32][]int, error) {
	places := map[uint32][]int{}
	if len(d.transitions.changed) == 0 {
		return places, nil
	}
	add := func(hash *uint64, record *uint32) {
		if *record == d.kernel.openRecord(*record&bpf.RecordBackend) {
			service := d.applied.backends[*record&bpf.RecordBackend].service
			places[service] = append(places[service], rowOf(*hash))
		}
	}
	for hash, record := range d.peerFlows {
		add(&hash, &record)
	}
	return places, d.kernel.eachRecord(add)
}

func (d *Datapath) recordsOf(flows []steering.RecordedFlows) map[uint64]uint32 {
	if len(flows) == 0 {
		return nil
	}
	records, services, numbers := map[uint64]uint32{}, d.directServices(), inverseBackends(d.applied.backends)
	for _, f := range flows {
		if n, known := numbers[backend{address: bpf.AddressOf(f.Backend), service: services[f.VIP].number}]; known {
			record := d.kernel.openRecord(n)
			for _, hash := range f.Hashes {
				records[hash] = record
			}
		}
	}
	return records
}

// forgetFlows removes the records of the transitions that have ended. In the next one, a record would misdirect
// a connection that has reused its addresses and ports in between. It also removes those of removed backends, whose
// clients have got a reset and never close them.
func (d *Datapath) forgetFlows() error {
	services := d.transitions.ended
	if len(services) == 0 {
		return nil
	}
	defer clear(services)
	var hashes []uint64
	err := d.kernel.eachRecord(func(hash *uint64, record *uint32) {
		if b, exists := d.applied.backends[*record&bpf.RecordBackend]; !exists || services[b.service] {
			hashes = append(hashes, *hash)
		}
	})
	for _, hash := range hashes {
		if err == nil {
			err = errors.Join(deleteRecord(d.kernel.OpenFlows, hash), deleteRecord(d.kernel.Flows, hash))
		}
	}
	return err
}

// deleteRecord accepts that the kernel has evicted it.
func deleteRecord(table *ebpf.Map, hash uint64) error {
	if err := table.Delete(hash); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
		return fmt.Errorf("delete the record of a connection: %w", err)
	}
	return nil
}
