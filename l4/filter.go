package l4

import (
	"errors"
	"hash/crc32"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// ingressFilter describes an ingress tc filter. The filter's handle is derived from the pin directory, so that several
// nodes on one host do not replace each other's filters.
func ingressFilter(l netlink.Link, pins string, priority uint16, name string) *netlink.BpfFilter {
	return &netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: l.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Priority: priority,
			Protocol: unix.ETH_P_ALL, Handle: crc32.ChecksumIEEE([]byte(pins))>>1 | 1,
		},
		Fd: -1, Name: name, DirectAction: true,
	}
}

// keepFilter attaches program as a tc filter, unless the filter already runs it.
func keepFilter(network *netlink.Handle, l netlink.Link, filter *netlink.BpfFilter, program *ebpf.Program) error {
	info, err := program.Info()
	if err != nil {
		return err
	}
	if id, _ := info.ID(); attachedProgram(network, l, filter) == id {
		return nil
	}
	filter.Fd = program.FD()
	return putFilter(network, filter)
}

// attachedProgram returns the program of the filter, or 0 if the interface lacks the filter.
func attachedProgram(network *netlink.Handle, l netlink.Link, filter *netlink.BpfFilter) ebpf.ProgramID {
	all, _ := network.FilterList(l, filter.Parent) // the interface may have been deleted
	for _, f := range all {
		if f, is := f.(*netlink.BpfFilter); is && f.Priority == filter.Priority && f.Handle == filter.Handle {
			return ebpf.ProgramID(f.Id)
		}
	}
	return 0
}

func putFilter(network *netlink.Handle, filter *netlink.BpfFilter) error {
	qdisc := netlink.QdiscAttrs{LinkIndex: filter.LinkIndex, Parent: netlink.HANDLE_CLSACT, Handle: netlink.MakeHandle(0xffff, 0)}
	if err := ignoring(unix.EEXIST, network.QdiscAdd(&netlink.Clsact{QdiscAttrs: qdisc})); err != nil {
		return err
	}
	return network.FilterReplace(filter)
}

// removeFilters removes a filter from all interfaces. The qdisc stays, because other software may use it.
func removeFilters(network *netlink.Handle, pins string, filterOf func(netlink.Link, string) *netlink.BpfFilter) error {
	links, err := netdev.Complete(network.LinkList)
	for _, l := range links {
		if filter := filterOf(l, pins); attachedProgram(network, l, filter) != 0 {
			err = errors.Join(err, network.FilterDel(filter))
		}
	}
	return err
}
