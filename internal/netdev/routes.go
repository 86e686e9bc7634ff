package netdev

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// MaxMTU is the size of the largest IP packet.
	MaxMTU = 65535
	// Resolved has the states in which a neighbour has a usable MAC address.
	Resolved = unix.NUD_REACHABLE | unix.NUD_STALE | unix.NUD_DELAY | unix.NUD_PROBE | unix.NUD_PERMANENT
)

// OnLink is an address on the link of one interface.
type OnLink struct {
	Index int // of the interface
	Addr  netip.Addr
}

// Routes finds next hops in the kernel's routes. It reads the interfaces and neighbours only once for all lookups.
type Routes struct {
	network    *netlink.Handle
	host       *Host
	vrfs       []int
	neighbours map[OnLink]netlink.Neigh
}

// ReadRoutes prepares lookups in the VRFs with the given indexes, in their order. The index 0 is the main table.
func ReadRoutes(network *netlink.Handle, host *Host, vrfs []int) (*Routes, error) {
	neighbours, err := ReadNeighbours(network)
	if err != nil {
		return nil, err
	}
	return &Routes{network, host, vrfs, neighbours}, nil
}

// ReadNeighbours returns the kernel's table of neighbours, for both IP versions.
func ReadNeighbours(network *netlink.Handle) (map[OnLink]netlink.Neigh, error) {
	all := map[OnLink]netlink.Neigh{}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		list, err := network.NeighList(0, family)
		if err != nil {
			return nil, fmt.Errorf("list the neighbours: %w", err)
		}
		for _, n := range list {
			if a, ok := netip.AddrFromSlice(n.IP); ok {
				all[OnLink{n.LinkIndex, a.Unmap()}] = n
			}
		}
	}
	return all, nil
}

// A NextHop is the interface and the address that the kernel sends a packet to.
type NextHop struct {
	Link    netlink.Link
	Gateway netip.Addr // its MAC address is the destination of the frame
	Source  netip.Addr
	MTU     uint16
	Local   bool // the packet stays on this host
}

// Find returns the next hop of an address, without resolving the hop's MAC address. kind is "peer" or "backend", for
// error messages.
func (r *Routes) Find(kind string, address netip.Addr) (found NextHop, err error) {
	route, err := r.route(address)
	if err != nil {
		return found, fmt.Errorf("route to %s %s: %w", kind, address, err)
	}
	found.Link = r.host.At(route.LinkIndex)
	if found.Link == nil {
		return found, fmt.Errorf("interface to %s %s: it has just appeared", kind, address)
	}
	found.MTU = uint16(min(MaxMTU, found.Link.Attrs().MTU))
	if route.MTU > 0 {
		found.MTU = uint16(min(int(found.MTU), route.MTU))
	}
	found.Gateway, found.Local = gatewayOf(route, address), route.Type == unix.RTN_LOCAL
	if source, ok := netip.AddrFromSlice(route.Src); ok {
		found.Source = source.Unmap()
	}
	return found, nil
}

// gatewayOf returns the gateway of a route. For an address on a local network, it returns the address itself. The
// gateway may have the other IP version (RFC 5549).
func gatewayOf(route netlink.Route, address netip.Addr) netip.Addr {
	if gateway, ok := netip.AddrFromSlice(route.Gw); ok {
		return gateway.Unmap()
	}
	if via, is := route.Via.(*netlink.Via); is {
		if gateway, ok := netip.AddrFromSlice(via.Addr); ok {
			return gateway.Unmap()
		}
	}
	return address
}

// route returns the route to an address, from the first VRF that has such a route.
func (r *Routes) route(address netip.Addr) (_ netlink.Route, err error) {
	for _, vrf := range r.vrfs {
		var routes []netlink.Route
		routes, err = r.network.RouteGetWithOptions(address.AsSlice(), &netlink.RouteGetOptions{OifIndex: vrf})
		// Skip a result that just points at the VRF device itself. The kernel returns that when the VRF has no route.
		if len(routes) > 0 && (routes[0].LinkIndex != vrf || routes[0].Type == unix.RTN_LOCAL) {
			return routes[0], nil
		}
	}
	return netlink.Route{}, cmp.Or(err, error(unix.ENETUNREACH))
}

// MAC returns the MAC address of a next hop. If the neighbour entry is missing or stale, it also asks the kernel
// to resolve the address.
func (r *Routes) MAC(iface int, next netip.Addr) (net.HardwareAddr, error) {
	n, known := r.neighbours[OnLink{iface, next}]
	if !known || n.State&Resolved == 0 || len(n.HardwareAddr) != 6 {
		Resolve(r.network, OnLink{iface, next})
		return nil, fmt.Errorf("%s is not resolved yet", next)
	}
	if n.State&(unix.NUD_REACHABLE|unix.NUD_PERMANENT) == 0 {
		Resolve(r.network, OnLink{iface, next})
	}
	return n.HardwareAddr, nil
}

// Resolve makes the kernel resolve or confirm a neighbour, as if a packet were waiting for that neighbour.
func Resolve(network *netlink.Handle, neighbour OnLink) {
	family := netlink.FAMILY_V4
	if neighbour.Addr.Is6() {
		family = netlink.FAMILY_V6
	}
	// An error needs no report, because the next refresh finds the neighbour unresolved.
	_ = network.NeighSet(&netlink.Neigh{LinkIndex: neighbour.Index, Family: family, IP: neighbour.Addr.AsSlice(), Flags: netlink.NTF_USE})
}
