package l4

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

// transitions tracks the services whose rings have previous backends. Its keys are the numbers of services.
type transitions struct {
	changed map[uint32]time.Time // when the ring last changed
	held    map[uint32]bool      // the transition of a peer lasts, so this one must not end
	ended   map[uint32]bool      // its records are not removed yet
	writes  uint64               // of rings
}

func newTransitions() transitions {
	return transitions{changed: map[uint32]time.Time{}, held: map[uint32]bool{}, ended: map[uint32]bool{}}
}

// note starts or ends the transition of a ring that was written.
func (t *transitions) note(w write, now time.Time) {
	if w.table != tableRings {
		return
	}
	t.writes++
	if places, _ := w.value.([]uint64); hasPrevious(places) {
		t.changed[w.key.(uint32)] = now
	} else {
		delete(t.changed, w.key.(uint32))
	}
}

func hasPrevious(places []uint64) bool {
	return slices.ContainsFunc(places, func(v uint64) bool { return v>>16 != 0 })
}

// inTransition makes the current backend of a place its previous one, if it has none. Segments are then looked up in the
// records, and those without one go where they went before.
func inTransition(place uint64) uint64 {
	if place>>16 != 0 {
		return place
	}
	return place | place<<16
}

// numberedService is a service with its number in the maps.
type numberedService struct {
	*steering.SteeredService
	number uint32
}

// directServices returns the services whose backends reply to clients directly, by their VIPs.
func (d *Datapath) directServices() map[steering.VIP]numberedService {
	if d.kernel == nil || len(d.steering.Services) == 0 {
		return nil
	}
	all, numbers := map[steering.VIP]numberedService{}, numbersOf(d.applied)
	for i := range d.steering.Services {
		s := &d.steering.Services[i]
		if vip := unmappedVIP(s.VIP); !s.IsNAT() && d.applied.rings[numbers[vip]] != nil {
			all[vip] = numberedService{s, numbers[vip]}
		}
	}
	return all
}

// avoided returns the backends that get new connections from other nodes, but not from this one.
func (s numberedService) avoided() (backends []netip.Addr) {
	for _, b := range s.Backends {
		if b.IsAvoided() && hasShare(b) {
			backends = append(backends, b.Address)
		}
	}
	return backends
}

// hasShare reports whether a backend has places in the ring that the nodes share. An idle backup has none.
func hasShare(b steering.SteeredBackend) bool { return b.Weight > 0 && !b.IdleAtPeers }

// digest identifies the ring that the nodes share, by the backends and weights that it is computed from. It includes the
// backends that this node avoids, so that a node with such a fault can still give its previous backends to another.
func (s numberedService) digest() (digest uint64) {
	for _, b := range s.Backends {
		if hasShare(b) && (b.TakesNew || b.IsAvoided()) {
			digest += mix(clientHash([16]byte{}, b.Address) + uint64(b.Port)<<32 + uint64(b.Weight))
		}
	}
	return digest
}

// endTransitions removes the previous backends and the records of each ring whose last change is older than the
// flow timeout of its service. Connections that still use another backend then go to the current one.
func (d *Datapath) endTransitions(now time.Time) {
	for _, s := range d.directServices() {
		if !d.isOver(s, now) {
			continue
		}
		places := slices.Clone(d.applied.rings[s.number])
		for i := range places {
			places[i] &= 0xffff
		}
		d.noteProblem(d.rewriteRing(s.number, places, now))
	}
	d.noteProblem(d.forgetFlows())
}

// isOver reports whether a service has a transition that may end. One that an earlier process began starts again.
func (d *Datapath) isOver(s numberedService, now time.Time) bool {
	since, known := d.transitions.changed[s.number]
	if !known && hasPrevious(d.applied.rings[s.number]) || known && len(s.avoided()) > 0 {
		d.transitions.changed[s.number] = now
		return false
	}
	return known && now.Sub(since) >= s.FlowTimeout && !d.transitions.held[s.number]
}

func (d *Datapath) rewriteRing(number uint32, places []uint64, now time.Time) error {
	if slices.Equal(places, d.applied.rings[number]) {
		return nil
	}
	w := write{tableRings, number, places}
	if err := d.kernel.put(w, nil); err != nil {
		return fmt.Errorf("%s: %w", w, err)
	}
	d.applied.record(w)
	d.transitions.note(w, now)
	if !hasPrevious(places) {
		d.transitions.ended[number] = true
	}
	return nil
}

// Transitions returns the transitions whose flow timeout has not passed, sorted by VIP. version changes with the result of
// Rings. It is 0 if the node forwards no TCP service without NAT.
func (d *Datapath) Transitions() (all []steering.Transition, version uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var digests uint64
	for vip, s := range d.directServices() {
		if vip.Protocol != lb.TCP {
			continue
		}
		digests += s.digest() // it changes without a write if an avoided backend drains
		version = 1 | mix(digests+d.transitions.writes)
		if since, known := d.transitions.changed[s.number]; known && time.Since(since) < s.FlowTimeout {
			all = append(all, steering.Transition{VIP: vip, Avoids: s.avoided()})
		}
	}
	slices.SortFunc(all, func(a, b steering.Transition) int { return a.VIP.Compare(b.VIP) })
	return all, version
}

// RestartTransitions lets the flow timeout of some transitions begin again. It ignores those that have ended.
func (d *Datapath) RestartTransitions(all []steering.Transition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	services := d.directServices()
	for _, t := range all {
		number := services[t.VIP].number
		if _, lasts := d.transitions.changed[number]; lasts {
			d.transitions.changed[number] = time.Now()
		}
	}
}

// FollowTransitions replaces the transitions of the peers. That of this node lasts as long as one of them, so that all nodes
// stop recording together. The places of a backend that a peer avoids enter a transition, in which they follow its records.
func (d *Datapath) FollowTransitions(peers []steering.Transition) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.transitions.held)
	services, avoided := d.directServices(), map[uint32][]netip.Addr{}
	for _, t := range peers {
		if s, known := services[t.VIP]; known {
			d.transitions.held[s.number] = true
			avoided[s.number] = append(avoided[s.number], t.Avoids...)
		}
	}
	for number, backends := range avoided {
		if len(backends) == 0 {
			continue
		}
		if err := d.markPlaces(number, backends); err != nil {
			return err
		}
	}
	return nil
}

// markPlaces makes some backends the previous ones of their own places, so that segments are looked up there.
func (d *Datapath) markPlaces(number uint32, backends []netip.Addr) error {
	var marked [bpf.Backends]bool
	for n, b := range d.applied.backends {
		marked[n] = b.service == number && b.keeps && slices.Contains(backends, b.address.Addr())
	}
	now, places := time.Now(), slices.Clone(d.applied.rings[number])
	for i, place := range places {
		if place>>16 == 0 && marked[place] {
			places[i] = inTransition(place)
		}
	}
	if hasPrevious(places) {
		d.transitions.changed[number] = now // it outlasts that of the peer, which may fail
	}
	return d.rewriteRing(number, places, now)
}

// LostServices has an entry for each TCP service without NAT, which is true if this node reaches none of its backends.
func (d *Datapath) LostServices() map[steering.VIP]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	lost := map[steering.VIP]bool{}
	for vip, s := range d.directServices() {
		if vip.Protocol == lb.TCP {
			lost[vip] = s.AllDown
		}
	}
	return lost
}

// Rings returns those of the TCP services without NAT, sorted by VIP. One in transition takes 128 KiB.
func (d *Datapath) Rings() (all []steering.Ring) {
	d.mu.Lock()
	defer d.mu.Unlock()
	numbers := inverseBackends(d.applied.backends)
	for vip, s := range d.directServices() {
		if vip.Protocol != lb.TCP {
			continue
		}
		r := steering.Ring{VIP: vip, Digest: s.digest()}
		if places := d.applied.rings[s.number]; hasPrevious(places) {
			var index [bpf.Backends]uint16
			for i, b := range s.Backends {
				r.Backends, index[numbers[identityOf(b, s.number)]] = append(r.Backends, b.Address), uint16(1+i)
			}
			r.Previous = make([]uint16, len(places))
			for i, place := range places {
				r.Previous[i] = index[place>>16&bpf.RecordBackend]
			}
		}
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b steering.Ring) int { return a.VIP.Compare(b.VIP) })
	return all
}

// AdoptRings replaces the previous backends with those of a peer. A node that joins or returns has missed changes, and has
// seen others while it was cut off, or learnt the state of the cluster. A ring with another digest stays as it is,
// and a place with a recorded connection stays in transition. A ring whose flow timeout has passed neither begins nor restarts
// a transition here, which would hold the transition on those peers that have not ended it yet.
func (d *Datapath) AdoptRings(rings []steering.Ring) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	recorded, err := d.recordedPlaces()
	if err != nil {
		return err
	}
	services, numbers := d.directServices(), inverseBackends(d.applied.backends)
	for _, r := range rings {
		s, known := services[r.VIP]
		if !known || r.Digest != s.digest() {
			continue
		}
		held := d.transitions.held[s.number]
		if !held && !hasPrevious(d.applied.rings[s.number]) {
			continue // the transition of the peer is about to end
		}
		previous := make([]uint64, 1+len(r.Backends))
		for i, address := range r.Backends {
			previous[1+i] = uint64(numbers[backend{address: bpf.AddressOf(address), service: s.number}]) << 16
		}
		places := slices.Clone(d.applied.rings[s.number])
		for i := range places {
			if places[i] &= 0xffff; i < len(r.Previous) && int(r.Previous[i]) < len(previous) {
				places[i] |= previous[r.Previous[i]]
			}
		}
		s.markAvoidedPlaces(places, numbers)
		for _, i := range recorded[s.number] {
			if d.applied.rings[s.number][i]>>16 != 0 {
				places[i] = inTransition(places[i])
			}
		}
		changed, lasts := d.transitions.changed[s.number]
		if !lasts || held && len(r.Previous) > 0 {
			changed = time.Now()
		}
		if err := d.rewriteRing(s.number, places, changed); err != nil {
			return err
		}
	}
	return d.forgetFlows()
}

// markAvoidedPlaces gives the places that this node avoids the backend of its peers as their previous one, if they have none.
func (s numberedService) markAvoidedPlaces(places []uint64, numbers map[backend]uint32) {
	for i, at := range sharedPlaces(*s.SteeredService, nil) {
		if at >= 0 && places[i]>>16 == 0 && s.Backends[at].IsAvoided() {
			places[i] |= uint64(numbers[identityOf(s.Backends[at], s.number)]) << 16
		}
	}
}
