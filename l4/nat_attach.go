package l4

import (
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// The program of NAT services is a filter of traffic control, because TCX needs Linux 6.6. A filter
// outlives the process without a pin, and the next process replaces its program in one step.

const natPriority = 6080 // of the filter; other software commonly uses 1 and 49152

// attachNAT attaches the program to the interfaces that receive packets of clients, and to those
// with the indexes in toBackends. An interface keeps it when the route to a backend moves, because
// replies may still arrive there. It returns an error for each interface that fails.
func (d *Datapath) attachNAT(toBackends map[int]bool) (errs []error) {
	network, program := d.network, d.nat.Translate
	info, err := program.Info()
	if err != nil {
		return []error{fmt.Errorf("NAT: identify the program: %w", err)}
	}
	id, _ := info.ID()
	fromClients := routedAt(d.host, d.inlets())
	for _, l := range d.host.Links {
		a, filter := l.Attrs(), natFilter(l, d.options.Pins)
		running := attachedProgram(network, l, filter)
		switch {
		case running == id, running == 0 && !fromClients[a.Index] && !toBackends[a.Index]:
		case a.EncapType != "ether":
			errs = append(errs, fmt.Errorf("NAT: %s is not an Ethernet interface, so its packets are not translated; route the backends through another one", a.Name))
		default:
			filter.Fd = program.FD()
			if err := putFilter(network, filter); err != nil {
				errs = append(errs, fmt.Errorf("NAT: attach the program to %s, which needs the kernel modules sch_ingress and cls_bpf: %w", a.Name, err))
			}
		}
	}
	return errs
}

// routedAt returns the indexes of the interfaces at which the kernel routes the packets that arrive
// at the inlets: these and their VLANs and macvlans, with a bond or bridge in place of its ports.
func routedAt(h *netdev.Host, inlets []inlet) map[int]bool {
	found := map[int]bool{}
	var add func(l netlink.Link)
	add = func(l netlink.Link) {
		if master := h.Master(l); master != nil {
			add(master)
		} else {
			found[l.Attrs().Index] = true
		}
		for _, child := range h.Children(l) {
			add(child)
		}
	}
	for _, in := range inlets {
		if in.link != nil {
			add(in.link)
		}
	}
	return found
}

// natFilter describes the filter of the node with these pins. Other nodes on the host have other handles.
func natFilter(l netlink.Link, pins string) *netlink.BpfFilter {
	return &netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: l.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Priority: natPriority,
			Protocol: unix.ETH_P_ALL, Handle: crc32.ChecksumIEEE([]byte(pins))>>1 | 1,
		},
		Fd: -1, Name: "lbd-nat", DirectAction: true,
	}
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

// detachNAT removes the filter from all interfaces. The qdisc stays, because other software may use it.
func detachNAT(network *netlink.Handle, pins string) error {
	links, err := network.LinkList()
	err = ignoring(netlink.ErrDumpInterrupted, err)
	for _, l := range links {
		if filter := natFilter(l, pins); attachedProgram(network, l, filter) != 0 {
			err = errors.Join(err, network.FilterDel(filter))
		}
	}
	if err != nil {
		return fmt.Errorf("detach the program of NAT services: %w", err)
	}
	return nil
}
