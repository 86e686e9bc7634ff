package l4

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/steering"
)

// vrfs returns the VRFs in which the packets of clients and peers arrive.
func (d *Datapath) vrfs() (all []*netlink.Vrf) {
	links := d.clientInterfaces()
	if tunnel := d.host.Holder(d.planner.address); tunnel != nil && d.options.Clustered {
		links = append(links, tunnel)
	}
	for _, l := range links {
		if vrf := d.host.VRF(l); vrf != nil && !slices.Contains(all, vrf) {
			all = append(all, vrf)
		}
	}
	return all
}

// routingDomains returns the indexes of the VRFs in which next hops are looked up. This process's own VRF comes first,
// so that packets take the same routes as health checks. 0 is the main table.
func (d *Datapath) routingDomains() []int {
	all := []int{d.upkeep.vrf}
	for _, vrf := range d.vrfs() {
		if vrf.Index != d.upkeep.vrf {
			all = append(all, vrf.Index)
		}
	}
	return all
}

// hiddenByVRF checks whether an interface's VRF would hide the listeners' connections from the XDP program. If so, it
// returns a message, and the program must not run on that interface. Otherwise it returns "".
//
// In a VRF, the kernel binds each connection to the VRF device. But the program looks up sockets by the interface on
// which the packet arrived, so it would find none. After a change of rows, it would forward live connections to other
// nodes, which would reset them.
func (d *Datapath) hiddenByVRF(l netlink.Link) string {
	if l == nil || !d.options.Clustered || d.host.VRF(l) == nil ||
		!slices.ContainsFunc(d.steering.Binds, func(b steering.SteeredBind) bool { return d.isVIP(b.Bind.Addr()) }) {
		return ""
	}
	return fmt.Sprintf("XDP cannot find the connections of listeners in the VRF %s, which a cluster needs; "+
		"use a network namespace instead of the VRF, or a cluster with only services", d.host.VRF(l).Name)
}

// vrfProblems reports the interfaces whose clients get no replies, because this process's sockets use another VRF's
// routes. The sysctl tcp_l3mdev_accept would fix this problem by binding each connection to its client's VRF. lbd does
// not set that sysctl, because doing so would also expose every other server on the host to that VRF.
func (d *Datapath) vrfProblems() (problems []string) {
	for _, l := range d.clientInterfaces() {
		vrf := d.host.VRF(l)
		if vrf == nil || vrf.Index == d.upkeep.vrf || d.options.Backend {
			continue
		}
		if accepts, _ := readSysctl("/proc/sys/net/ipv4/tcp_l3mdev_accept"); accepts != "1" {
			problems = append(problems, fmt.Sprintf("%s is in the VRF %s, but lbd is not, so its listeners and health checks use "+
				"other routes; start lbd with `ip vrf exec %[2]s`, or set net.ipv4.tcp_l3mdev_accept=1 if the backends are outside the VRF",
				l.Attrs().Name, vrf.Name))
		}
	}
	return problems
}
