package l4

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

const (
	nextHopTTL   = 30 * time.Second // how long the programs may use a next hop without a refresh
	refreshEvery = 5 * time.Second
	retryEvery   = 100 * time.Millisecond // while the MAC address of a new peer is unknown
	maxRetries   = 20                     // further attempts wait for the regular refresh
	maxMTU       = 65535
	reachability = unix.NUD_REACHABLE | unix.NUD_STALE | unix.NUD_DELAY | unix.NUD_PROBE | unix.NUD_PERMANENT
)

// errByKernel is reported as a note, not as a problem, because no faster path exists.
var errByKernel = errors.New("XDP cannot send through this interface, so the kernel sends the packets, which is slower")

// nextHops finds the next hops of peers and backends in the kernel's routes. It reads the interfaces and neighbours
// only once for all lookups.
type nextHops struct {
	network    *netlink.Handle
	host       *netdev.Host
	placed     placement
	vrfs       []int // indexes of the VRFs in which routes are looked up, in order; 0 is the main table
	neighbours map[neighbourKey]netlink.Neigh
	used       linkAddresses
}

// linkAddresses has the MAC address that the programs use for each next hop, or nil if it is not resolved.
type linkAddresses map[neighbourKey]net.HardwareAddr

type neighbourKey struct {
	iface int
	ip    netip.Addr
}

func (d *Datapath) findNextHops() (*nextHops, error) {
	neighbours, err := readNeighbours(d.network)
	return &nextHops{d.network, d.host, d.placed, d.routingDomains(), neighbours, linkAddresses{}}, err
}

func readNeighbours(network *netlink.Handle) (map[neighbourKey]netlink.Neigh, error) {
	all := map[neighbourKey]netlink.Neigh{}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		list, err := network.NeighList(0, family)
		if err != nil {
			return nil, fmt.Errorf("list the neighbours: %w", err)
		}
		for _, n := range list {
			if a, ok := netip.AddrFromSlice(n.IP); ok {
				all[neighbourKey{n.LinkIndex, a.Unmap()}] = n
			}
		}
	}
	return all, nil
}

// A nextHop is the interface and the address that the kernel sends a packet to.
type nextHop struct {
	link    netlink.Link
	gateway netip.Addr // its MAC address is the destination of the frame
	source  netip.Addr
	mtu     uint16
	local   bool // the packet stays on this host
}

// find returns the next hop of an address, without resolving the hop's MAC address. kind is "peer" or "backend", for
// error messages.
func (w *nextHops) find(kind string, address netip.Addr) (found nextHop, err error) {
	route, err := w.route(address)
	if err != nil {
		return found, fmt.Errorf("route to %s %s: %w", kind, address, err)
	}
	found.link = w.host.At(route.LinkIndex)
	if found.link == nil {
		return found, fmt.Errorf("interface to %s %s: it has just appeared", kind, address)
	}
	found.mtu = uint16(min(maxMTU, found.link.Attrs().MTU))
	if route.MTU > 0 {
		found.mtu = uint16(min(int(found.mtu), route.MTU))
	}
	found.gateway, found.local = gatewayOf(route, address), route.Type == unix.RTN_LOCAL
	if source, ok := netip.AddrFromSlice(route.Src); ok {
		found.source = source.Unmap()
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
func (w *nextHops) route(address netip.Addr) (_ netlink.Route, err error) {
	for _, vrf := range w.vrfs {
		var routes []netlink.Route
		routes, err = w.network.RouteGetWithOptions(address.AsSlice(), &netlink.RouteGetOptions{OifIndex: vrf})
		// Skip a result that just points at the VRF device itself. The kernel returns that when the VRF has no route.
		if len(routes) > 0 && (routes[0].LinkIndex != vrf || routes[0].Type == unix.RTN_LOCAL) {
			return routes[0], nil
		}
	}
	return netlink.Route{}, cmp.Or(err, error(unix.ENETUNREACH))
}

// peer builds a peer's entry for the BPF map, including its next hop. If XDP cannot send to the peer, the entry makes
// the kernel send the packets instead. The error then gives the reason, which appears in the Report.
func (w *nextHops) peer(address netip.Addr) (p bpf.Peer, missing error) {
	p = bpf.Peer{Address: bpf.AddressOf(address), MTU: maxMTU}
	found, err := w.find("peer", address)
	if err != nil {
		return p, err
	}
	iface := found.link
	p.Ifindex, p.MTU = uint32(iface.Attrs().Index), found.mtu
	p.Flags = w.placed.egress(iface)
	if p.Flags != bpf.PeerByKernel || netdev.IsEthernet(iface) { // bpf/split.h needs them even if the kernel sends
		p.MACs, err = w.macs(found)
	}
	if p.Flags == bpf.PeerByKernel {
		return p, fmt.Errorf("peer %s is behind %s, a %s: %w", address, iface.Attrs().Name, iface.Type(), errByKernel)
	}
	if err != nil {
		return p, fmt.Errorf("MAC address of peer %s: %w", address, err)
	}
	p.ValidUntil = monotonic() + uint64(nextHopTTL)
	return p, nil
}

// backend finds a backend's next hop, and stores it in b. If XDP cannot send to the backend, the error gives the
// reason.
func (w *nextHops) backend(b *bpf.Backend) (missing error) {
	address := b.Address.Addr()
	b.Source, b.ValidUntil, b.Ifindex, b.MTU, b.MACs = bpf.Address{}, 0, 0, maxMTU, [2][6]byte{}
	b.Flags &= plannedBackendFlags | bpf.BackendSilent
	found, err := w.find("backend", address)
	if err != nil {
		return err
	}
	if found.source.IsValid() {
		b.Source = bpf.AddressOf(found.source)
	}
	if found.local {
		b.Flags |= bpf.BackendHere
		return nil
	}
	link := found.link.Attrs()
	b.Ifindex, b.MTU = uint32(link.Index), found.mtu
	b.Flags |= w.placed.egress(found.link)
	if netdev.IsEthernet(found.link) {
		b.MACs, err = w.macs(found)
	}
	switch {
	case b.Flags&bpf.BackendByKernel != 0:
		return fmt.Errorf("backend %s is behind %s, a %s: %w", address, link.Name, found.link.Type(), errByKernel)
	case err != nil:
		return fmt.Errorf("MAC address of backend %s: %w", address, err)
	}
	b.ValidUntil = monotonic() + uint64(nextHopTTL)
	return nil
}

// macs returns the destination and the source of the frames to a next hop.
func (w *nextHops) macs(hop nextHop) (macs [2][6]byte, err error) {
	mac, err := w.neighbour(hop.link.Attrs().Index, hop.gateway)
	w.used[neighbourKey{hop.link.Attrs().Index, hop.gateway}] = mac
	if err == nil {
		copy(macs[0][:], mac)
		copy(macs[1][:], hop.link.Attrs().HardwareAddr)
	}
	return macs, err
}

// neighbour returns the MAC address of a next hop. If the neighbour entry is missing or stale, it also asks the kernel
// to resolve the address.
func (w *nextHops) neighbour(iface int, next netip.Addr) (net.HardwareAddr, error) {
	n, known := w.neighbours[neighbourKey{iface, next}]
	if !known || n.State&reachability == 0 || len(n.HardwareAddr) != 6 {
		w.resolve(iface, next)
		return nil, fmt.Errorf("%s is not resolved yet", next)
	}
	if n.State&(unix.NUD_REACHABLE|unix.NUD_PERMANENT) == 0 {
		w.resolve(iface, next)
	}
	return n.HardwareAddr, nil
}

// resolve makes the kernel resolve or confirm a neighbour, as if a packet were waiting for that neighbour.
func (w *nextHops) resolve(iface int, next netip.Addr) {
	family := netlink.FAMILY_V4
	if next.Is6() {
		family = netlink.FAMILY_V6
	}
	// An error needs no report, because the next refresh finds the neighbour unresolved.
	_ = w.network.NeighSet(&netlink.Neigh{LinkIndex: iface, Family: family, IP: next.AsSlice(), Flags: netlink.NTF_USE})
}
