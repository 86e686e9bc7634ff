package l4

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/siphash"
	"github.com/cirque-lb/lb/internal/steering"
)

// backend is the identity of a numbered backend, without its next hop.
type backend struct {
	address bpf.Address
	port    uint16 // 0 unless the service translates it
	service uint32
	keeps   bool
}

// identityOf returns the key of a backend in the result of inverseBackends.
func identityOf(b steering.SteeredBackend, service uint32) backend {
	return backend{address: bpf.AddressOf(b.Address), port: b.Port, service: service}
}

func unmappedVIP(v steering.VIP) steering.VIP {
	v.Addr = v.Addr.Unmap()
	return v
}

// placed keeps a computed ring with its input.
type placed struct {
	shares []share
	places []int16
}

func backendsOf(s steering.Steering) (n int) {
	for _, service := range s.Services {
		n += len(service.Backends)
	}
	return n
}

// planServices numbers services and backends, and computes the rings. It returns the number
// of the service at each VIP.
func (p *planner) planServices(s steering.Steering, have tables, want *tables) (map[steering.VIP]uint32, error) {
	if len(s.Services) == 0 {
		clear(p.rings)
		return nil, nil
	}
	known, numbers := numbersOf(have), map[steering.VIP]uint32{}
	index := inverseBackends(have.backends)
	free := freeNumbers(have.services, bpf.Services, 1)
	freeBackend := freeNumbers(have.backends, bpf.Backends, 1)
	for _, one := range s.Services {
		vip := unmappedVIP(one.VIP)
		number := known[vip]
		if number == 0 {
			number, _ = free() // the limits of a Steering leave room for all
		}
		numbers[vip] = number
		want.services[number] = serviceOf(one, takesFragments(s, vip.Addr))
		taken := make([]uint32, len(one.Backends)) // number of each backend
		for i, b := range one.Backends {
			at := identityOf(b, number)
			n, have := index[at]
			if !have {
				n, _ = freeBackend()
				index[at] = n
			}
			if _, twice := want.backends[n]; twice {
				return nil, fmt.Errorf("service %s has backend %s twice", one.Name, b.Address)
			}
			at.keeps = b.KeepsFlows
			taken[i], want.backends[n] = n, at
		}
		places := p.place(number, one.Backends)
		before := have.rings[number]
		if one.IsNAT() {
			before = nil // the flow table has the backends of existing flows
		}
		want.rings[number] = ringEntries(before, places, sharedPlaces(one, places), taken, want.backends)
	}
	return numbers, nil
}

// numbersOf returns the number of the service at each VIP.
func numbersOf(have tables) map[steering.VIP]uint32 {
	numbers := map[steering.VIP]uint32{}
	for _, e := range have.vipTable {
		ports := have.vips[e.VIP]
		for _, p := range ports.Port[:ports.Ports] {
			if p.Service != 0 {
				numbers[steering.VIP{Addr: e.Address.Addr(), Port: binary.BigEndian.Uint16(p.Port[:]), Protocol: lb.Protocol(p.Protocol)}] = p.Service
			}
		}
	}
	return numbers
}

// inverseBackends returns the number of each backend, with keeps cleared.
func inverseBackends(have map[uint32]backend) map[backend]uint32 {
	index := make(map[backend]uint32, len(have))
	for n, b := range have {
		b.keeps = false
		index[b] = n
	}
	return index
}

func serviceOf(s steering.SteeredService, fragments bool) bpf.Service {
	out := bpf.Service{Forward: map[string]uint8{"ipip": bpf.ForwardIPIP, "gue": bpf.ForwardGUE, "l2": bpf.ForwardL2, "nat": bpf.ForwardNAT}[s.Forward]}
	if s.ByClient || fragments { // both select the backend without ports
		out.Flags |= bpf.ServiceByClient
	}
	return out
}

// place divides the ring of a service among its backends.
func (p *planner) place(number uint32, backends []steering.SteeredBackend) []int16 {
	shares := backendShares(backends)
	if last, ok := p.rings[number]; ok && slices.Equal(last.shares, shares) {
		return last.places
	}
	if p.rings == nil {
		p.rings = map[uint32]placed{}
	}
	p.rings[number] = placed{shares, ring(shares)}
	return p.rings[number].places
}

// sharedPlaces returns the places that the other nodes have. own are those of this node, which may avoid some backends.
func sharedPlaces(s steering.SteeredService, own []int16) []int16 {
	if s.IsNAT() || !slices.ContainsFunc(s.Backends, steering.SteeredBackend.IsAvoided) {
		return own
	}
	shares := backendShares(s.Backends)
	for i, b := range s.Backends {
		if shares[i].active = b.TakesNew || b.IsAvoided(); b.IdleAtPeers {
			shares[i].weight = 0
		}
	}
	return ring(shares)
}

func backendShares(backends []steering.SteeredBackend) []share {
	shares := make([]share, len(backends))
	for i, b := range backends {
		shares[i] = share{nameOf(b.Address, b.Port), b.Weight, b.TakesNew}
	}
	return shares
}

// ringEntries returns the places as the programs read them. Bits 0 to 15 are the current
// backend, for new connections. Bits 16 to 31 are the previous backend, for connections
// that are not in the map flows. They are 0 if the place has no connections to other
// backends. A backend that is down stays the previous one, because the fault may be this node's.
func ringEntries(have []uint64, places, shared []int16, numbers []uint32, backends map[uint32]backend) []uint64 {
	exists := func(number uint32) bool {
		_, known := backends[number]
		return known
	}
	ring := make([]uint64, len(places))
	for place, i := range places {
		var current, usual uint32 // usual: the current backend of the other nodes
		if i >= 0 {
			current = numbers[i]
		}
		if shared[place] >= 0 {
			usual = numbers[shared[place]]
		}
		var before, previous uint32
		if have != nil {
			before, previous = uint32(have[place]&0xffff), uint32(have[place]>>16&0xffff)
		}
		switch {
		case previous != 0 && !exists(previous):
			previous = usual // the place may have recorded connections to a third backend
		case previous == 0 && (before != current || before != usual) && exists(before):
			previous = before
		case previous == 0 && usual != current:
			previous = usual
		}
		ring[place] = uint64(current) | uint64(previous)<<16
	}
	return ring
}

// clientHash selects the backend if all flows of a client go to one; connection_hash in
// bpf/service.h uses the same function.
func clientHash(seed [16]byte, client netip.Addr) uint64 {
	var b [37]byte
	a := client.As16()
	copy(b[:], a[:])
	return siphash.NewKey(seed).Sum(b[:])
}
