package l4

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// routeProtocol marks the routes of Cirque (rtm_protocol; an unassigned number).
const routeProtocol = 0x4c

// vipRoutes makes VIPs local addresses: ip route add local VIP dev lo.
type vipRoutes struct {
	network *netlink.Handle
	lo      int               // index of the interface lo
	metric  int               // route metric, unique to this daemon on the host
	assigns bool              // also add each VIP as an address on lo
	wanted  map[vipRoute]bool // routes that the last reconcileRoutes wanted
}

func newVIPRoutes(h *netdev.Host, o Options) (*vipRoutes, error) {
	lo := h.Named("lo")
	if lo == nil {
		return nil, errors.New("find lo: the interface does not exist")
	}
	network, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	// Strict checking makes the kernel filter route dumps. Without it, the kernel sends every route, which may be a
	// full BGP table.
	_ = network.SetStrictCheck(true)
	return &vipRoutes{network: network, lo: lo.Attrs().Index, metric: routeMetric(cmp.Or(o.RunDir, o.Pins)), assigns: o.Backend}, nil
}

// routeMetric derives the metric from the run directory. So each daemon on a host has its own metric, and keeps that
// metric after a restart.
func routeMetric(owner string) int {
	h := fnv.New32a()
	h.Write([]byte(owner))
	return routeProtocol<<24 | int(h.Sum32()>>8)
}

// A vipRoute is the local route of a VIP in the table of a VRF, or in the local table.
type vipRoute struct {
	vip          netip.Addr
	table, iface int
}

func (v *vipRoutes) local(vip netip.Addr) vipRoute { return vipRoute{vip, unix.RT_TABLE_LOCAL, v.lo} }

func (v *vipRoutes) route(r vipRoute) *netlink.Route {
	return &netlink.Route{
		Dst:       hostNetwork(r.vip),
		LinkIndex: r.iface,
		Table:     r.table,
		Type:      unix.RTN_LOCAL,
		Scope:     unix.RT_SCOPE_HOST,
		Protocol:  routeProtocol,
		Priority:  v.metric,
	}
}

func (v *vipRoutes) put(r vipRoute) error {
	err := v.network.RouteAdd(v.route(r))
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("make %s local (ip route add local %s dev lo): %w", r.vip, r.vip, err)
	}
	return nil
}

func (v *vipRoutes) remove(r vipRoute) error {
	err := v.network.RouteDel(v.route(r))
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("remove the local route of %s: %w", r.vip, err)
	}
	if v.assigns && r == v.local(r.vip) {
		return v.unassign(r.vip)
	}
	return nil
}

// assignedFlags mark the addresses added by vipRoutes.assign, to tell them apart from the operator's own. Marking an
// address as deprecated keeps it from being the source of new connections.
const assignedFlags = unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_DEPRECATED

// assign makes a VIP an address of lo. A route is not enough for servers that open a socket for each address, as BIND does.
func (v *vipRoutes) assign(vip netip.Addr) error {
	forever := uint32(math.MaxUint32)
	err := v.network.AddrAdd(nil, &netlink.Addr{
		IPNet: hostNetwork(vip), LinkIndex: v.lo, Scope: unix.RT_SCOPE_HOST, Flags: unix.IFA_F_NOPREFIXROUTE,
		PreferedLft: 0, ValidLft: int(forever),
	})
	if ignoring(unix.EEXIST, err) != nil {
		return fmt.Errorf("assign %s to lo: %w", vip, err)
	}
	return nil
}

// unassign undoes assign.
func (v *vipRoutes) unassign(vip netip.Addr) error {
	addresses, err := netdev.Complete(func() ([]netlink.Addr, error) { return v.network.AddrList(nil, netlink.FAMILY_ALL) })
	for _, a := range addresses {
		if a.LinkIndex == v.lo && a.IP.Equal(vip.AsSlice()) && a.Flags&assignedFlags == assignedFlags {
			err = v.network.AddrDel(nil, &netlink.Addr{IPNet: a.IPNet, LinkIndex: v.lo})
		}
	}
	if err != nil {
		return fmt.Errorf("remove %s from lo: %w", vip, err)
	}
	return nil
}

func hostNetwork(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

// list returns the routes of this daemon.
func (v *vipRoutes) list(h *netdev.Host) (map[vipRoute]bool, error) {
	tables := []int{unix.RT_TABLE_LOCAL}
	for _, l := range h.Links {
		if vrf, is := l.(*netlink.Vrf); is {
			tables = append(tables, int(vrf.Table))
		}
	}
	found := map[vipRoute]bool{}
	for _, table := range tables {
		for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
			routes, err := netdev.Complete(func() ([]netlink.Route, error) {
				filter := &netlink.Route{Table: table, Protocol: routeProtocol}
				return v.network.RouteListFiltered(family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
			})
			if ignoring(unix.ENOENT, err) != nil { // ENOENT only means that the table has no routes yet
				return nil, fmt.Errorf("list the local routes: %w", err)
			}
			for _, r := range routes {
				if r.Dst != nil && r.Priority == v.metric {
					vip, _ := netip.AddrFromSlice(r.Dst.IP)
					found[vipRoute{vip.Unmap(), table, r.LinkIndex}] = true
				}
			}
		}
	}
	return found, nil
}

// adoptRoutes records the VIPs that an earlier process has made local.
func (d *Datapath) adoptRoutes() error {
	have, err := d.routes.list(d.host)
	d.applied.routes = map[netip.Addr]bool{}
	for r := range have {
		if r == d.routes.local(r.vip) {
			d.applied.routes[r.vip] = true
		}
	}
	return err
}

// reconcileRoutes ensures that each VIP has a local route, both in the kernel's "local" table and in each VRF on which
// packets arrive.
func (d *Datapath) reconcileRoutes() error {
	have, err := d.routes.list(d.host)
	if err != nil {
		return err
	}
	want, vrfs := map[vipRoute]bool{}, d.vrfs()
	for vip := range d.applied.routes {
		want[d.routes.local(vip)] = true
		if d.routes.assigns {
			err = cmp.Or(d.routes.assign(vip), err)
		}
		for _, vrf := range vrfs {
			want[vipRoute{vip, int(vrf.Table), vrf.Index}] = true
		}
	}
	var restored []string
	for r := range want {
		if have[r] {
			continue
		}
		if failed := d.routes.put(r); failed != nil {
			err = failed
		} else if d.routes.wanted[r] {
			restored = append(restored, r.vip.String())
		}
	}
	for r := range have {
		if !want[r] {
			err = cmp.Or(d.routes.remove(r), err)
		}
	}
	d.routes.wanted = want
	if len(restored) > 0 {
		slices.Sort(restored)
		d.repaired("routes", fmt.Sprintf("restored %d local routes of VIPs that other software had removed, such as that of %s",
			len(restored), restored[0]))
	}
	if d.kernel == nil {
		return ignoring(unix.EPERM, err) // see putRoute
	}
	return err
}

// Local reports whether an interface other than lo owns the address, in which case the address is not a VIP.
// Unspecified and loopback addresses are local as well.
func Local(a netip.Addr) (bool, error) {
	a = a.Unmap()
	if a.IsUnspecified() || a.IsLoopback() {
		return true, nil
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return false, fmt.Errorf("list the interfaces: %w", err)
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagLoopback != 0 {
			continue
		}
		addresses, err := i.Addrs()
		if err != nil {
			return false, fmt.Errorf("list the addresses of %s: %w", i.Name, err)
		}
		for _, own := range addresses {
			if n, ok := own.(*net.IPNet); ok && n.IP.Equal(a.AsSlice()) {
				return true, nil
			}
		}
	}
	return false, nil
}
