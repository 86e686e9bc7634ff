package l4

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// backend is the part of a backend's map entry that the planner decides. The next hop is filled in separately.
type backend struct {
	address bpf.Address
	port    uint16 // 0 unless the service translates the port
	service uint32
	flags   uint16 // bpf.BackendKeeps and bpf.BackendTakes
}

func (b backend) keeps() bool { return b.flags&bpf.BackendKeeps != 0 }

func flagsOf(b steering.SteeredBackend) (flags uint16) {
	if b.KeepsFlows {
		flags |= bpf.BackendKeeps
	}
	if b.TakesNew && b.Weight > 0 || b.KeepsClients {
		flags |= bpf.BackendTakes
	}
	return flags
}

// identityOf returns the key for looking up b in the map that inverseBackends returns.
func identityOf(b steering.SteeredBackend, service uint32) backend {
	return backend{address: bpf.AddressOf(b.Address), port: b.Port, service: service}
}

func unmappedVIP(v steering.VIP) steering.VIP {
	v.Addr = v.Addr.Unmap()
	return v
}

// planServices numbers services and backends, and computes the rings. It returns the number
// of the service at each VIP.
func (p *planner) planServices(s steering.Steering, have tables, want *tables) (map[steering.VIP]uint32, error) {
	if len(s.Services) == 0 {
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
			number, _ = free() // cannot fail, because the Steering's size is limited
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
			at.flags = flagsOf(b)
			taken[i], want.backends[n] = n, at
			want.addHost(at, n)
		}
		want.rings[number] = plannedRing{divisionFor(backendShares(one), have.rings, want.rings), taken}
	}
	return numbers, nil
}

// addHost lets the programs look up a backend by its address. If a host has backends on several ports, a backend that
// takes new flows is preferred.
func (t *tables) addHost(b backend, number uint32) {
	host := bpf.Host{Address: b.address, Service: b.service}
	if t.backends[t.hosts[host]].flags&bpf.BackendTakes == 0 {
		t.hosts[host] = number
	}
	if !t.translates(b) {
		t.hosts[bpf.Host{Address: b.address}] = 1
	}
}

// translates reports whether a backend belongs to a NAT service.
func (t *tables) translates(b backend) bool { return t.services[b.service].Forward == bpf.ForwardNAT }

// numbersOf returns the number of the service at each VIP.
func numbersOf(have tables) map[steering.VIP]uint32 {
	numbers := map[steering.VIP]uint32{}
	for _, e := range have.vipTable {
		ports := have.vips[e.VIP]
		for _, p := range ports.Port[:ports.Ports] {
			if p.Service != 0 {
				numbers[steering.VIP{
					Addr: e.Address.Addr(), Port: binary.BigEndian.Uint16(p.Port[:]), Protocol: terms.Protocol(p.Protocol),
				}] = uint32(p.Service)
			}
		}
	}
	return numbers
}

// inverseBackends maps each backend to its number. The keys omit the backends' flags.
func inverseBackends(have map[uint32]backend) map[backend]uint32 {
	index := make(map[backend]uint32, len(have))
	for n, b := range have {
		b.flags = 0
		index[b] = n
	}
	return index
}

func serviceOf(s steering.SteeredService, fragments bool) bpf.Service {
	out := bpf.Service{
		Forward: map[string]uint8{"ipip": bpf.ForwardIPIP, "gue": bpf.ForwardGUE, "l2": bpf.ForwardL2, "nat": bpf.ForwardNAT}[s.Forward],
	}
	if s.ByClient || fragments { // in both cases, choose the backend without looking at ports
		out.Flags |= bpf.ServiceByClient
	}
	timeout := s.IdleTimeout
	if s.ByClient {
		timeout = s.AffinityTimeout
	}
	out.Timeout = uint16(min((timeout+bpf.FlowTick-1)/bpf.FlowTick, math.MaxUint16))
	return out
}

// backendShares returns each backend's share of the ring. A share's name determines its positions, and normally
// consists of the backend's address and port. With client affinity, the name does not depend on the port. Two services
// whose pools have the same hosts then get the same ring.
func backendShares(s steering.SteeredService) []share {
	shares, ports := make([]share, len(s.Backends)), map[netip.Addr]uint16{}
	for i, b := range s.Backends {
		port := b.Port
		if s.ByClient {
			port = ports[b.Address]
			ports[b.Address]++
		}
		shares[i] = share{nameOf(b.Address, port), b.Weight, b.TakesNew}
	}
	return shares
}
