package l4

import (
	"errors"
	"fmt"
	"sync/atomic"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

// serviceRing is the ring of one service, in memory shared with the programs.
type serviceRing struct {
	*ebpf.Map
	words
}

// Flags have two sources. Some are planned from the Steering, and others are derived later from the state of paths and
// agents. These masks tell the two kinds apart.
const (
	derivedServiceFlags = bpf.ServiceTracks | bpf.ServiceShared
	plannedBackendFlags = bpf.BackendKeeps | bpf.BackendTakes
)

// The parts of a ring entry (struct place in bpf/service.h). Bits 16 to 31 are the entry's previous backend. When the node
// searches for the backend of an existing connection, it tries that one first. This is only a guess, so it does no harm
// if the previous backend is wrong or no longer exists.
const (
	placeBackend = 0xffff           // the backend for new flows
	placeMark    = 0xffffffff << 32 // written by the BPF programs
)

const backendWords = int(unsafe.Sizeof(bpf.Backend{}) / 8)

func (k *kernel) closeServices() error {
	errs := []error{k.backends.unmap()}
	for _, r := range k.rings {
		errs = append(errs, r.unmap(), r.Close())
	}
	return errors.Join(errs...)
}

func (k *kernel) readServices(t *tables) error {
	for n := range uint32(bpf.Backends) {
		b := k.loadBackend(n)
		if b.Service == 0 {
			continue
		}
		var port uint16
		if err := k.BackendPorts.Lookup(n, &port); err != nil {
			return fmt.Errorf("read the port of backend %d: %w", n, err)
		}
		t.backends[n] = backend{b.Address, port, uint32(b.Service), b.Flags & plannedBackendFlags}
	}
	for n := range uint32(bpf.Services) {
		var s bpf.Service
		if err := k.Services.Lookup(n, &s); err != nil {
			return fmt.Errorf("read service %d of %s: %w", n, k.Services, err)
		}
		if err := k.adoptRing(n, t); err != nil {
			return fmt.Errorf("read the ring of service %d: %w", n, err)
		}
		if s.Forward != 0 {
			s.Flags &^= derivedServiceFlags
			t.services[n] = s
		}
	}
	return readMap(k.Hosts, t.hosts)
}

func (k *kernel) adoptRing(n uint32, t *tables) error {
	m, err := k.pins.openInner(k.Objects.Rings, n)
	if m == nil {
		return err
	}
	if err := k.holdRing(n, m); err != nil {
		return err
	}
	r := k.rings[n]
	t.rings[n] = ringOf(func(place int) uint32 { return uint32(r.load(place) & placeBackend) })
	return nil
}

func (k *kernel) holdRing(n uint32, m *ebpf.Map) error {
	w, err := mapWords(m)
	if err != nil {
		m.Close()
		return err
	}
	if k.rings == nil {
		k.rings = map[uint32]*serviceRing{}
	}
	k.rings[n] = &serviceRing{m, w}
	return nil
}

func (k *kernel) putService(w write) error {
	s, exists := w.value.(bpf.Service)
	var before bpf.Service
	if exists && k.Services.Lookup(w.key, &before) == nil {
		s.Flags |= before.Flags & derivedServiceFlags
	}
	return k.Services.Put(w.key, s)
}

// putRing stores the changed entries in the existing ring.
func (k *kernel) putRing(w write) error {
	n := w.key.(uint32)
	ring, exists := w.value.(plannedRing)
	if !exists {
		return k.dropRing(n)
	}
	r := k.rings[n]
	if r == nil {
		return k.makeRing(n, ring)
	}
	for place := range ring.places {
		v := uint64(ring.at(place))
		for before := r.load(place); before&placeBackend != v; before = r.load(place) {
			atomic.CompareAndSwapUint64(&r.word[place], before, before&placeMark|before&placeBackend<<16|v)
		}
	}
	return nil
}

func (k *kernel) makeRing(n uint32, ring plannedRing) error {
	m, err := ebpf.NewMap(&ebpf.MapSpec{
		Name: fmt.Sprintf("ring_%d", n), Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: bpf.Rows, Flags: unix.BPF_F_MMAPABLE,
	})
	if err != nil {
		return fmt.Errorf("make a ring: %w", err)
	}
	if err := k.holdRing(n, m); err != nil {
		return err
	}
	r := k.rings[n]
	for place := range ring.places {
		r.store(place, uint64(ring.at(place)))
	}
	if err := k.pins.putInner(k.Objects.Rings, n, m); err != nil {
		k.rings[n].unmap()
		m.Close()
		delete(k.rings, n)
		return fmt.Errorf("give service %d its ring: %w", n, err)
	}
	return nil
}

func (k *kernel) dropRing(n uint32) error {
	r := k.rings[n]
	if r == nil {
		return nil
	}
	if err := k.pins.putInner(k.Objects.Rings, n, nil); err != nil {
		return err
	}
	delete(k.rings, n)
	return errors.Join(r.unmap(), r.Close())
}

// putBackend writes a backend's map entry, except for the next hop. A new backend counts as silent until it answers a
// probe.
//
// Entries are reused. When an entry passes to a different backend, its Life counter is incremented, which ends the old
// backend's NAT flows.
func (k *kernel) putBackend(w write) error {
	n := w.key.(uint32)
	before := k.loadBackend(n)
	v, _ := w.value.(backend)
	b := bpf.Backend{MTU: netdev.MaxMTU, Address: v.address, Service: uint16(v.service), Life: before.Life, Flags: bpf.BackendSilent}
	if before.Address == v.address && before.Service == b.Service {
		b = before
	} else {
		b.Life++
		if err := k.BackendPorts.Put(n, v.port); err != nil {
			return fmt.Errorf("write the port of backend %d: %w", n, err)
		}
		if err := k.Traffic.Put(n, make([]bpf.Traffic, ebpf.MustPossibleCPU())); err != nil {
			return fmt.Errorf("clear the traffic counters of backend %d: %w", n, err)
		}
	}
	b.Flags = b.Flags&^plannedBackendFlags | v.flags
	k.storeBackend(n, b)
	return nil
}

func (k *kernel) loadBackend(n uint32) (b bpf.Backend) {
	for i, into := 0, asWords(&b); i < len(into); i++ {
		into[i] = k.backends.load(int(n)*backendWords + i)
	}
	return b
}

// storeBackend first expires the entry, and writes the new expiry time last, so that no packet uses a half-written
// entry.
func (k *kernel) storeBackend(n uint32, b bpf.Backend) {
	const validUntil = int(unsafe.Offsetof(b.ValidUntil) / 8)
	at := int(n) * backendWords
	words := asWords(&b)
	same := true
	for i, word := range words {
		same = same && (i == validUntil || k.backends.load(at+i) == word)
	}
	if !same {
		k.backends.store(at+validUntil, 0)
		for i, word := range words {
			if i != validUntil {
				k.backends.store(at+i, word)
			}
		}
	}
	k.backends.store(at+validUntil, b.ValidUntil)
}

// traffic returns the traffic of a backend, summed over all CPUs.
func (k *kernel) traffic(n uint32) (sum bpf.Traffic, err error) {
	var perCPU []bpf.Traffic
	if err := k.Traffic.Lookup(n, &perCPU); err != nil {
		return sum, fmt.Errorf("read %s: %w", k.Traffic, err)
	}
	for _, t := range perCPU {
		sum.Add(t)
	}
	return sum, nil
}
