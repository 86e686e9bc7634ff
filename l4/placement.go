package l4

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/netdev"
)

// placement describes where the XDP program runs.
type placement struct {
	modes    map[int]lb.FastpathMode // by index of the device
	problems []string
}

// place attaches the programs so that each packet of an inlet passes the XDP program exactly once,
// and detaches them from all other interfaces. It changes nothing that is right already.
func (d *Datapath) place() {
	inlets := d.inlets()
	d.placed = placement{modes: map[int]lb.FastpathMode{}}
	candidates := map[int]bool{}
	for _, in := range inlets {
		if in.link != nil {
			candidates[in.link.Attrs().Index] = true
		}
	}
	d.placed.note(d.attach.detachOthers("xdp", candidates)) // the kernel attaches no program below another one
	reports := map[string]InterfaceReport{}
	for _, in := range slices.SortedStableFunc(slices.Values(inlets), d.lowestFirst) {
		mode, why := d.placeAt(in)
		reports[in.name] = InterfaceReport{in.name, mode, why}
	}
	d.report.Interfaces = nil
	for _, in := range inlets {
		d.report.Interfaces = append(d.report.Interfaces, reports[in.name])
	}
	used := map[int]bool{}
	for index := range d.placed.modes {
		used[index] = true
		if err := d.attach.attachNeighbourFinder(d.host.At(index), d.kernel.FindNeighbour); err != nil {
			d.options.Log.Debug("frames to peers with an unknown MAC address need ip_forward", "err", err)
		}
	}
	d.placed.note(d.attach.detachOthers("xdp", used))
	d.placed.note(d.attach.detachOthers("tcx", used))
	maps.DeleteFunc(d.attach.tried, func(index int, _ attempt) bool { return !candidates[index] })
}

func (d *Datapath) lowestFirst(a, b inlet) int {
	height := func(in inlet) int {
		if in.link == nil {
			return 0
		}
		return len(d.host.Below(in.link))
	}
	return cmp.Compare(height(a), height(b))
}

// placeAt returns the mode of the program that sees the packets of an inlet, and the reason unless it is native.
func (d *Datapath) placeAt(in inlet) (lb.FastpathMode, string) {
	l := in.link
	if why := unfit(d.host, l); why != "" {
		return lb.FastpathOff, why
	}
	if lower := d.placed.below(d.host, l, in.named); lower != nil {
		return d.placed.modes[lower.Attrs().Index], "the program runs on " + lower.Attrs().Name
	}
	result := d.attach.attachXDP(d.host, l, d.options.Mode, d.kernel.xdpProgram())
	if result.mode != lb.FastpathOff {
		d.placed.modes[l.Attrs().Index] = result.mode
	}
	return result.mode, result.why
}

// unfit returns the reason why the program cannot steer the packets of an interface, or "".
func unfit(h *netdev.Host, l netlink.Link) string {
	switch {
	case l == nil:
		return "find the interface: it does not exist"
	case l.Type() == "vrf":
		return "XDP sees no packets on a VRF; name the interfaces in it"
	case l.Type() == "bond" && len(h.Lowers(l)) == 0: // with a native program it would reject cards without XDP
		return "the bond has no port yet"
	case !netdev.IsEthernet(l) && l.Attrs().EncapType != "loopback":
		return fmt.Sprintf("the program reads Ethernet frames, which a %s interface lacks; use an Ethernet interface", l.Type())
	}
	return ""
}

// below returns a device below l whose program sees the packets of l, or nil. With all, that must be
// true for each port of l.
func (p *placement) below(h *netdev.Host, l netlink.Link, all bool) (found netlink.Link) {
	for _, lower := range h.Lowers(l) {
		if p.modes[lower.Attrs().Index] == "" {
			lower = p.below(h, lower, all)
		}
		if lower == nil && all {
			return nil
		}
		found = cmp.Or(found, lower)
	}
	return found
}

func (p *placement) note(err error) {
	if err != nil {
		p.problems = append(p.problems, err.Error())
	}
}
