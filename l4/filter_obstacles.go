package l4

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
)

// lbd's filters run after those with a lower priority, so that an operator's drops and policers apply to services too.
// But the first filter that matches a packet also ends the search, unless its action says "continue". So a mirror or a
// policer that accepts a packet hides it from lbd.

// obstacles describes the filters of other software that hide packets from lbd's filters.
type obstacles struct {
	certain  []string // they match the packets of a service
	possible []string // lbd cannot tell which packets they match
}

// find adds the obstacles before one of lbd's filters, which an operator knows as `name`. samples are IP packets that
// the filter must get.
func (o *obstacles) find(d *Datapath, l netlink.Link, own *netlink.BpfFilter, name string, samples [][]byte) {
	fix := fmt.Sprintf("end its action with `continue`, or give it a priority above %d", agentPriority)
	for _, f := range filtersAt(d.network, l, own.Parent) {
		a := f.Attrs()
		if a.Priority > own.Priority || !slices.Contains([]uint16{unix.ETH_P_ALL, unix.ETH_P_IP, unix.ETH_P_IPV6}, a.Protocol) {
			continue
		}
		switch ends, known := endsSearch(f); {
		case ends && known && slices.ContainsFunc(samples, func(packet []byte) bool { return matches(f, packet) }):
			o.certain = appendNew(o.certain, fmt.Sprintf("%s takes the packets before %s gets them; %s", filterName(l, f, own.Parent), name, fix))
		case ends:
			o.possible = appendNew(o.possible,
				fmt.Sprintf("%s runs before %s, which does not get the packets that it accepts; if a service fails, %s",
					filterName(l, f, own.Parent), name, fix))
		}
	}
	for _, program := range d.foreignTCXPrograms(l, own.Parent) {
		o.possible = appendNew(o.possible, fmt.Sprintf("the tcx program %s on %s runs before %s; if a service fails, check that it returns TCX_NEXT",
			program, l.Attrs().Name, name))
	}
}

func appendNew(list []string, text string) []string {
	if slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

func filterName(l netlink.Link, f netlink.Filter, parent uint32) string {
	hook := "ingress"
	if parent == netlink.HANDLE_MIN_EGRESS {
		hook = "egress"
	}
	return fmt.Sprintf("the tc filter %s with priority %d at the %s of %s", f.Type(), f.Attrs().Priority, hook, l.Attrs().Name)
}

// endsSearch reports whether a filter can keep a packet from later filters without dropping it. known is false if that
// depends on a program, on another chain, or on actions that netlink does not parse.
func endsSearch(f netlink.Filter) (ends, known bool) {
	var actions []netlink.Action
	switch f := f.(type) {
	case *netlink.BpfFilter:
		return !strings.HasPrefix(f.Name, "lbd-"), false
	case *netlink.U32:
		if f.Link != 0 {
			return false, true // it only leads to other filters of the list
		}
		actions = f.Actions
		if f.Police != nil {
			actions = []netlink.Action{f.Police}
		}
	case *netlink.MatchAll:
		actions = f.Actions
	case *netlink.Flower:
		actions = f.Actions
	case *netlink.FwFilter:
		actions = f.Actions
	}
	for _, a := range actions {
		// A policer has a second result for the packets above its rate. The ordinary packets decide here.
		result := a.Attrs().Action
		if police, is := a.(*netlink.PoliceAction); is {
			result = netlink.TcAct(police.NotExceedAction)
		}
		switch _, isProgram := a.(*netlink.BpfAction); {
		case isProgram:
			return true, false
		case result == netlink.TC_ACT_UNSPEC || result == netlink.TC_ACT_SHOT:
			return false, true
		case result != netlink.TC_ACT_PIPE:
			return true, result == netlink.TC_ACT_OK || result == netlink.TC_ACT_STOLEN
		}
	}
	return true, len(actions) > 0
}

// anyPacketTo returns a sample that stands for every packet to an address. It has only the version of IP.
func anyPacketTo(a netip.Addr) []byte {
	if a.Unmap().Is4() {
		return []byte{4 << 4}
	}
	return []byte{6 << 4}
}

// packetsOfVIPs returns samples for the packets of all VIPs.
func (d *Datapath) packetsOfVIPs() (samples [][]byte) {
	for _, v := range d.steering.VIPs {
		samples = append(samples, anyPacketTo(v.Addr))
	}
	return samples
}

// matches reports whether a filter surely matches an IP packet.
func matches(f netlink.Filter, packet []byte) bool {
	const firstRootTable = 0x800 << 20 // in a handle of u32; filters in lower tables see only what a link sends there
	if p := f.Attrs().Protocol; p != unix.ETH_P_ALL && (p == unix.ETH_P_IP) != (packet[0]>>4 == 4) {
		return false
	}
	u32, isU32 := f.(*netlink.U32)
	if !isU32 || u32.Handle < firstRootTable {
		return f.Type() == "matchall"
	}
	// A filter without keys compares the packet's mark, which netlink does not parse.
	return len(u32.Sel.Keys) > 0 && !slices.ContainsFunc(u32.Sel.Keys, func(k netlink.TcU32Key) bool {
		inside := k.OffMask == 0 && k.Off >= 0 && int(k.Off)+4 <= len(packet)
		return k.Mask != 0 && (!inside || (binary.BigEndian.Uint32(packet[k.Off:])^k.Val)&k.Mask != 0)
	})
}

// foreignTCXPrograms names the programs that other software has attached by TCX. They all run before the first filter.
func (d *Datapath) foreignTCXPrograms(l netlink.Link, parent uint32) (names []string) {
	hook := ebpf.AttachTCXIngress
	if parent == netlink.HANDLE_MIN_EGRESS {
		hook = ebpf.AttachTCXEgress
	}
	attached, err := link.QueryPrograms(link.QueryOptions{Target: l.Attrs().Index, Attach: hook})
	if err != nil {
		return nil // TCX needs Linux 6.6
	}
	var own ebpf.ProgramID // without CAP_SYS_ADMIN, the kernel does not tell the name for an ID
	if d.kernel.FindNeighbour != nil {
		if info, err := d.kernel.FindNeighbour.Info(); err == nil {
			own, _ = info.ID()
		}
	}
	for _, p := range attached.Programs {
		if name := programName(p.ID); p.ID != own && name != bpf.FindNeighbour {
			names = append(names, name)
		}
	}
	return names
}
