package pathprobe

import (
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
)

// probeRoute holds a probe's next hop and the local addresses that the probe is sent from.
type probeRoute struct {
	ifindex int
	mac     net.HardwareAddr // nil on a link without addresses
	source  netip.Addr       // source address of the outer header
	client  netip.Addr       // the address that receives the reply; same IP version as the VIP
	mtu     int              // limits the outer IP packet
	local   bool             // the backend is on this node
}

// probeRoutes finds the next hops of probes, by the same rules that apply to forwarded packets. It caches the kernel's
// neighbour table, and reads the table again once the copy is older than probeRepeat.
type probeRoutes struct {
	mu     sync.Mutex // guards the fields below
	hops   *netdev.Routes
	readAt time.Time
}

func (r *probeRoutes) find(path steering.BackendPath) (route probeRoute, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hops == nil || time.Since(r.readAt) > probeRepeat {
		r.hops, err = readRoutes()
		if err != nil {
			return route, err
		}
		r.readAt = time.Now()
	}
	backend := path.Backend.Addr()
	hop, err := r.hops.Find("backend", backend)
	if err != nil || hop.Local {
		return probeRoute{local: hop.Local}, err
	}
	link := hop.Link.Attrs()
	route = probeRoute{ifindex: link.Index, source: hop.Source, client: hop.Source, mtu: int(hop.MTU)}
	if !route.source.IsValid() {
		return route, fmt.Errorf("the route to backend %s has no source address", backend)
	}
	if backend.Is4() != path.VIP.Addr.Is4() {
		route.client, err = ownAddress(path.VIP.Addr, link.Index)
		if err != nil {
			return route, fmt.Errorf("%w: %w", ErrNotProbed, err)
		}
	}
	if link.EncapType == "ether" {
		route.mac, err = r.hops.MAC(link.Index, hop.Gateway)
		if err != nil {
			return route, fmt.Errorf("MAC address of backend %s: %w", backend, err)
		}
	}
	return route, nil
}

// readRoutes reads the state of the caller's network namespace. It looks in the VRF of this process first.
func readRoutes() (*netdev.Routes, error) {
	network := new(netlink.Handle)
	host, err := netdev.Read(network)
	if err != nil {
		return nil, err
	}
	vrfs := []int{netdev.OwnVRF()}
	for _, l := range host.Links {
		if l.Type() == "vrf" {
			vrfs = append(vrfs, l.Attrs().Index)
		}
	}
	return netdev.ReadRoutes(network, host, vrfs)
}

// ownAddress returns a global address of this node with the same IP version as vip. It prefers an address on the given
// interface.
func ownAddress(vip netip.Addr, ifindex int) (found netip.Addr, err error) {
	family, version := netlink.FAMILY_V6, "IPv6"
	if vip.Is4() {
		family, version = netlink.FAMILY_V4, "IPv4"
	}
	all, err := netlink.AddrList(nil, family)
	if err != nil {
		return found, fmt.Errorf("list the addresses: %w", err)
	}
	for _, a := range all {
		address, _ := netip.AddrFromSlice(a.IP)
		usable := a.Scope == unix.RT_SCOPE_UNIVERSE && a.Flags&unix.IFA_F_TENTATIVE == 0 && address.Unmap() != vip
		if usable && (!found.IsValid() || a.LinkIndex == ifindex) {
			found = address.Unmap()
		}
	}
	if !found.IsValid() {
		return found, fmt.Errorf("this node has no %s address for the replies from %s", version, vip)
	}
	return found, nil
}
