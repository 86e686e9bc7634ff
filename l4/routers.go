package l4

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/terms"
)

// Routers describes the routers that send the clients' packets, so that a Datapath can find the interfaces towards them.
type Routers struct {
	Addresses  []netip.Addr
	Interfaces []string // of unnumbered routers
	Default    bool     // the gateways of the default routes
}

func (r Routers) any() bool { return len(r.Addresses)+len(r.Interfaces) > 0 || r.Default }

// usesXDP reports whether the XDP program may have to run on some interface.
func (o Options) usesXDP() bool { return len(o.Interfaces) > 0 || o.Routers.any() }

// findUplinks adds the interfaces that lead to the routers to d.uplinks. They stay there while they exist, because a
// link that is down has no routes.
//
// Many cards reset their link for their first XDP program. So an interface without the program waits until the node is
// drained, unless this is a cold start. That lasts until the first router has a route, since no client can come earlier.
func (d *Datapath) findUplinks() {
	maps.DeleteFunc(d.uplinks, func(index int, _ bool) bool { return d.host.At(index) == nil })
	mayReset := d.steering.Drained || !d.options.Serving && len(d.uplinks) == 0
	d.report.Waiting = nil
	for _, l := range d.linksToRouters() {
		switch attrs := l.Attrs(); {
		case d.uplinks[attrs.Index]:
		case mayReset || d.runsOn(l):
			d.uplinks[attrs.Index] = true
		case !slices.Contains(d.report.Waiting, attrs.Name):
			d.report.Waiting = append(d.report.Waiting, attrs.Name)
		}
	}
}

func (d *Datapath) linksToRouters() (links []netlink.Link) {
	r := d.options.Routers
	if len(r.Addresses) > 0 && len(d.steering.Routers) > 0 {
		r.Addresses = d.steering.Routers // a reload may have changed them
	}
	names := slices.Clone(r.Interfaces)
	for _, a := range r.Addresses {
		if a.Zone() != "" {
			names = append(names, a.Zone())
		} else {
			links = append(links, d.interfacesTo(a.Unmap())...)
		}
	}
	for _, name := range names {
		if l := d.host.Named(name); l != nil {
			links = append(links, l)
		}
	}
	if r.Default {
		links = append(links, d.defaultInterfaces()...)
	}
	return links
}

// runsOn reports whether this node's XDP program is attached to an interface, or to a device underneath it.
func (d *Datapath) runsOn(l netlink.Link) bool {
	if d.migration != nil { // the links are still pinned under the old layout
		return attachedAt(d.host, inlet{link: l}).Mode != terms.FastpathOff
	}
	attached := slices.Collect(maps.Values(d.attach.pinned("xdp")))
	return slices.ContainsFunc(append([]netlink.Link{l}, d.host.Below(l)...), func(l netlink.Link) bool {
		return slices.Contains(attached, l.Attrs().Index)
	})
}

// clientNames returns the names of the interfaces at which the clients' packets arrive. A name may occur twice.
func (d *Datapath) clientNames() []string {
	names := slices.Concat(d.options.Interfaces, d.options.Announce)
	for _, index := range slices.Sorted(maps.Keys(d.uplinks)) {
		if l := d.host.At(index); l != nil {
			names = append(names, l.Attrs().Name)
		}
	}
	return names
}
