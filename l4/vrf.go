package l4

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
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

// routingDomains returns the indexes of the VRFs in which next hops are looked up: first the one of this
// process, whose health checks take the same routes. 0 is the main table.
func (d *Datapath) routingDomains() []int {
	all := []int{d.upkeep.vrf}
	for _, vrf := range d.vrfs() {
		if vrf.Index != d.upkeep.vrf {
			all = append(all, vrf.Index)
		}
	}
	return all
}

// vrfProblems reports the interfaces whose clients get no replies, because the sockets of this process use
// the routes of another VRF. tcp_l3mdev_accept binds each connection to the VRF of its client. lbd does not
// set it, because it would open all other servers of the host to that VRF.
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
