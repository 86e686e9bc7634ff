package steering

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// The sizes that the fast path can hold. Most are half of a BPF map, which has both the old and the new entries during a
// change.
const (
	MaxVIPs            = 2047
	MaxPortsPerVIP     = 64
	MaxBinds           = 512
	MaxSlots           = 256 // listening sockets of one bind
	MaxSockets         = 16384
	MaxServices        = 255
	MaxServiceBackends = 8191 // of all services together
	MaxSources         = 131072
	MaxListed          = 1 << 22
)

// An Excess is a limit of the fast path that a Steering exceeds.
type Excess struct {
	What       string // a plural, such as "services"
	Have, Most int
	Fix        string
}

func (e Excess) Error() string {
	return fmt.Sprintf("%d %s are too many: at most %d", e.Have, e.What, e.Most)
}

// Excesses returns the limits that s exceeds. Validation and the planner of the fast path both ask it.
func (s Steering) Excesses() []Excess {
	var backends, slots, sockets int
	for _, service := range s.Services {
		backends += len(service.Backends)
	}
	for _, b := range s.Binds {
		slots, sockets = max(slots, len(b.Sockets)), sockets+len(b.Sockets)
	}
	const withoutFastpath = ", or set fastpath.mode to off"
	all := []Excess{
		{"services", len(s.Services), MaxServices, "join neighbouring ports into a range, or use listeners with protocol: tcp"},
		{"backends of services", backends, MaxServiceBackends, "a backend counts once for each service, so join ports into a range"},
		{"addresses of listeners", len(s.Binds), MaxBinds, "let sites share a listener" + withoutFastpath},
		{"worker threads", slots, MaxSlots, "lower workers.processes or workers.threads" + withoutFastpath},
		{"listening sockets", sockets, MaxSockets, "each thread has one for each address, so lower workers.threads" + withoutFastpath},
		{"ports of VIPs", len(s.VIPs) + len(s.Services), MaxVIPs, "let sites share a listener"},
		{"networks in protect and bans", len(s.Sources), MaxSources, "move networks into a file of protect.block"},
		{"networks in the files of protect.block", len(s.Listed), MaxListed, "list fewer, or wider networks"},
	}
	ports := s.portsByVIP()
	for _, a := range slices.SortedFunc(maps.Keys(ports), netip.Addr.Compare) {
		all = append(all, Excess{"ports of the VIP " + a.String(), len(ports[a]), MaxPortsPerVIP,
			"use a service with a range of ports, or a second VIP"})
	}
	return slices.DeleteFunc(all, func(e Excess) bool { return e.Have <= e.Most })
}

// portsByVIP returns the listeners and services of each address. A range of ports is one entry.
func (s Steering) portsByVIP() map[netip.Addr]map[VIP]bool {
	ports := map[netip.Addr]map[VIP]bool{}
	add := func(v VIP) {
		v.Addr = v.Addr.Unmap()
		if ports[v.Addr] == nil {
			ports[v.Addr] = map[VIP]bool{}
		}
		ports[v.Addr][v] = true
	}
	for _, v := range s.VIPs {
		add(v)
	}
	for _, service := range s.Services {
		add(service.VIP)
	}
	return ports
}
