package readiness

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// A Prober measures whether the host can send replies to clients. It reads links and routes from the kernel. It also
// probes gateways by ARP and neighbour discovery, because a switch port can fail without losing its carrier. Watching
// the traffic cannot replace these probes: if the port fails on the node that answers ARP for a VIP, no node receives
// any traffic.
//
// Start at Prober.Probe. uplink_neighbours.go has the probes.

const maxVIPs = 8 // routes are looked up for at most this many VIPs per IP version

// resolved is the mask of kernel neighbour states in which the neighbour has replied.
const resolved = unix.NUD_REACHABLE | unix.NUD_STALE | unix.NUD_DELAY | unix.NUD_PROBE

// Looking up a route to these addresses finds the way to the Internet. No packet is sent to the addresses. They belong
// to a root name server, so even a host with a full routing table and no default route has a route to them.
var (
	internet4 = netip.MustParseAddr("198.41.0.4")
	internet6 = netip.MustParseAddr("2001:503:ba3e::2:30")
)

// UplinkTargets describes how clients' packets reach the host.
type UplinkTargets struct {
	vips         []netip.Addr // the source addresses of replies
	announce     []string     // interfaces on which the node answers ARP for VIPs
	routers      []netip.Addr // routers to which VIPs are announced; one working router is enough
	uplinks      []string     // interfaces to unnumbered routers, treated like routers
	fastpath     []string     // interfaces that receive packets to VIPs
	probeTargets []netip.Addr // UplinkStatus.probeTargets from other nodes
}

// ProbeResult is the state of some links and gateways.
type ProbeResult struct {
	fault  string    // a clause such as "eth0 has no link", or empty
	silent bool      // the only evidence for the fault is unanswered probes
	passed time.Time // the oldest of the times at which each link and gateway last worked; zero if unknown
	stale  time.Time // if silent, when the last unanswered probe was sent
}

// UplinkStatus is the result of a measurement.
type UplinkStatus struct {
	ProbeResult
	// paths breaks ProbeResult down by path. The names are the same on all nodes: lan0, lan1 and so on for the
	// interfaces in UplinkTargets.announce, then gateway4, gateway6, routers and static.
	paths map[string]ProbeResult
	// routed tells whether replies from the VIPs have a default route. One VIP stands for each IP version. If some VIPs
	// lack a route, the first of them is chosen, and maps to false.
	routed map[netip.Addr]bool
	// probeTargets lists addresses that other nodes can probe in the networks of UplinkTargets.announce. The addresses
	// belong to this host and its neighbours.
	probeTargets []netip.Addr
	repeat       bool // a probe is overdue, so the next call should follow soon
}

// Prober measures the network namespace in which it was opened. Its methods must not be called concurrently.
type Prober struct {
	kernel *netlink.Handle
	probes *probes
	vrf    int // index of this process's VRF, or 0

	adjacent map[netip.Addr]string // for each router, the interface on which the router was last directly connected

	links  map[int]netlink.Link // cache of the links read since the last Probe
	status UplinkStatus         // the result that the current Probe is building
}

// OpenProber opens the sockets. Without CAP_NET_RAW, a Prober sends no probes and relies on the carrier.
func OpenProber() (*Prober, error) {
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	return &Prober{
		kernel: kernel, probes: openProbes(), vrf: netdev.OwnVRF(), adjacent: map[netip.Addr]string{}, links: map[int]netlink.Link{},
	}, nil
}

// Close closes the sockets.
func (p *Prober) Close() error {
	p.kernel.Close()
	return p.probes.close()
}

// Probe reads the replies to the last probes, sends the next probes, and returns the result without waiting. Call Probe
// about twice a second, and sooner if UplinkStatus.repeat is set. A neighbour counts as silent after 1.4 s and 12
// unanswered probes.
func (p *Prober) Probe(t UplinkTargets, now time.Time) UplinkStatus {
	clear(p.links)
	maps.DeleteFunc(p.adjacent, func(a netip.Addr, _ string) bool { return !slices.Contains(t.routers, a) })
	p.status = UplinkStatus{ProbeResult: ProbeResult{passed: now}, paths: map[string]ProbeResult{}, routed: map[netip.Addr]bool{}}
	p.probes.begin(now)
	gateways := p.defaultRoutes(p.replyVRF(t), t.vips)
	for i, name := range t.announce {
		p.path(fmt.Sprint("lan", i))(p.checkLAN(name, gateways, t.probeTargets))
	}
	for _, h := range gateways {
		p.path(h.path)(p.checkHop(h))
	}
	if len(t.routers)+len(t.uplinks) > 0 {
		p.path("routers")(p.checkRouters(t.routers, t.uplinks))
	} else if len(t.announce) == 0 {
		p.path("static")(p.checkStatic(t.fastpath, gateways))
	}
	p.status.repeat = p.probes.isOverdue()
	return p.status
}

// path returns a function that records a check's result, both under the named path and in the overall status.
func (p *Prober) path(name string) func(passed time.Time, fault error) {
	return func(passed time.Time, fault error) {
		r, has := p.status.paths[name]
		if !has {
			r.passed = p.probes.now
		}
		p.status.paths[name], p.status.ProbeResult = r.with(passed, fault), p.status.with(passed, fault)
	}
}

// silenceError is a fault whose only evidence is unanswered probes.
type silenceError struct {
	error
	probed time.Time // when the last unanswered probe was sent
}

func (r ProbeResult) with(passed time.Time, fault error) ProbeResult {
	if fault != nil {
		silence, isSilence := errors.AsType[silenceError](fault)
		r.silent = isSilence && (r.fault == "" || r.silent)
		if !r.silent {
			r.stale = time.Time{}
		} else if silence.probed.After(r.stale) {
			r.stale = silence.probed
		}
		r.fault, passed = cmp.Or(r.fault, fault.Error()), time.Time{}
	}
	if passed.Before(r.passed) {
		r.passed = passed
	}
	return r
}

// Routable reports whether the kernel has a route to an address over an interface that had a link at the last Probe.
// from is the source address, and the zero value means any.
func (p *Prober) Routable(to, from netip.Addr) bool {
	h, err := p.route(to, from)
	return err == nil && (h.local || hasLink(h.link))
}

// hop is the interface and the neighbour to which the kernel sends a packet.
type hop struct {
	link    netlink.Link
	address netip.Addr
	direct  bool // the route has no gateway
	local   bool
	path    string // for a default route, the route's key in UplinkStatus.paths
}

// route returns the next hop that the kernel would use for a connection from this process.
func (p *Prober) route(to, from netip.Addr) (hop, error) { return p.routeIn(p.vrf, to, from) }

// replyVRF returns the index of the VRF that routes replies to clients. The clients' packets arrive in the same VRF.
func (p *Prober) replyVRF(t UplinkTargets) int {
	for _, name := range slices.Concat(t.announce, t.fastpath) {
		link, err := p.kernel.LinkByName(name)
		for err == nil && link.Attrs().MasterIndex != 0 {
			link, err = p.kernel.LinkByIndex(link.Attrs().MasterIndex)
		}
		if err == nil && link.Type() == "vrf" {
			return link.Attrs().Index
		}
	}
	return p.vrf
}

func (p *Prober) routeIn(vrf int, to, from netip.Addr) (h hop, err error) {
	o := &netlink.RouteGetOptions{Oif: to.Zone()}
	if o.Oif == "" {
		o.OifIndex = vrf
	}
	if from.IsValid() && from.Unmap().Is4() == to.Unmap().Is4() {
		o.SrcAddr = from.Unmap().AsSlice()
	}
	routes, err := p.kernel.RouteGetWithOptions(to.Unmap().AsSlice(), o)
	if err != nil || len(routes) == 0 {
		return h, fmt.Errorf("there is no route to %s", to)
	}
	r := routes[0]
	if p.links[r.LinkIndex] == nil {
		p.links[r.LinkIndex], err = p.kernel.LinkByIndex(r.LinkIndex)
		if err != nil {
			return h, fmt.Errorf("the route to %s has no interface", to)
		}
	}
	gateway := r.Gw
	if via, is := r.Via.(*netlink.Via); is {
		gateway = via.Addr
	}
	h = hop{link: p.links[r.LinkIndex], address: addressOf(gateway), direct: gateway == nil, local: r.Type == unix.RTN_LOCAL}
	if h.direct {
		h.address = to.Unmap().WithZone("")
	}
	return h, nil
}

// defaultRoutes returns the distinct next hops for replies to the Internet, and fills in UplinkStatus.routed.
func (p *Prober) defaultRoutes(vrf int, vips []netip.Addr) (hops []hop) {
	for i, to := range []netip.Addr{internet4, internet6} {
		sources := slices.DeleteFunc(slices.Clone(vips), func(a netip.Addr) bool { return a.Is4() != to.Is4() })
		var unrouted netip.Addr
		for _, vip := range sources[:min(len(sources), maxVIPs)] {
			h, err := p.routeIn(vrf, to, vip)
			if err != nil {
				unrouted = cmp.Or(unrouted, vip)
				continue
			}
			for _, h := range append(p.unlinkedHops(vrf, to, vip), h) {
				h.path = [...]string{"gateway4", "gateway6"}[i]
				if !slices.Contains(hops, h) {
					hops = append(hops, h)
				}
			}
		}
		if len(sources) > 0 {
			p.status.routed[cmp.Or(unrouted, sources[0])] = !unrouted.IsValid()
		}
	}
	return hops
}

// unlinkedHops returns the next hops of a multipath route that have lost their link but still get a share of the flows.
// The kernel keeps using such hops unless ignore_routes_with_linkdown is set.
func (p *Prober) unlinkedHops(vrf int, to, from netip.Addr) (hops []hop) {
	routes, _ := p.kernel.RouteGetWithOptions(to.AsSlice(),
		&netlink.RouteGetOptions{SrcAddr: from.AsSlice(), OifIndex: vrf, FIBMatch: true})
	for _, r := range routes { // empty after an error
		for _, next := range r.MultiPath {
			if next.Flags&(unix.RTNH_F_LINKDOWN|unix.RTNH_F_DEAD) != unix.RTNH_F_LINKDOWN {
				continue
			}
			if link, err := p.kernel.LinkByIndex(next.LinkIndex); err == nil && !hasLink(link) {
				hops = append(hops, hop{link: link, address: to})
			}
		}
	}
	return hops
}

// checkHop probes a gateway or an adjacent router.
func (p *Prober) checkHop(h hop) (passed time.Time, fault error) {
	name := h.link.Attrs().Name
	switch {
	case h.local:
		return p.probes.now, nil
	case !hasLink(h.link):
		return passed, fmt.Errorf("%s has no link", name)
	case h.address == internet4 || h.address == internet6:
		// The default route has no gateway, so there is nothing to probe.
		return p.probes.now, nil
	}
	g := p.probes.probe(h.link, h.address, func() ([]netip.Addr, []netip.Prefix) {
		if slices.Contains(p.neighbours(h.link, unix.NUD_PERMANENT|unix.NUD_NOARP), h.address) {
			// Do not probe a gateway that has a static neighbour entry, because it may never reply to ARP.
			return nil, nil
		}
		return []netip.Addr{h.address}, p.prefixes(h.link)
	})
	if g.silent {
		return passed, silenceError{fmt.Errorf("the gateway %s does not respond on %s", h.address, name), g.failed}
	}
	return g.passed, nil
}

// checkRouters passes if any router passes.
func (p *Prober) checkRouters(routers []netip.Addr, uplinks []string) (passed time.Time, fault error) {
	works := false
	add := func(at time.Time, err error) {
		works, fault = works || err == nil, cmp.Or(fault, err)
		if at.After(passed) {
			passed = at
		}
	}
	for _, a := range routers {
		add(p.checkRouter(a))
	}
	for _, name := range uplinks {
		add(p.checkLink(name))
	}
	if works {
		return passed, nil
	}
	return passed, fault
}

// checkRouter checks the path to a router, and remembers the interface on which the router was directly connected. If
// that interface is later set down, the kernel removes its routes, and a lookup of the router finds the default route
// instead. Only the remembered interface then reveals the failure.
func (p *Prober) checkRouter(a netip.Addr) (passed time.Time, fault error) {
	h, err := p.route(a, netip.Addr{})
	switch {
	case err != nil:
		return passed, err
	case h.direct:
		p.adjacent[a] = h.link.Attrs().Name
	case p.adjacent[a] != "":
		if link, err := p.kernel.LinkByName(p.adjacent[a]); err == nil && !hasLink(link) {
			return passed, fmt.Errorf("%s has no link", p.adjacent[a])
		}
	}
	return p.checkHop(h)
}

// checkLink checks the carrier of an interface.
func (p *Prober) checkLink(name string) (passed time.Time, fault error) {
	link, fault := p.linkNamed(name)
	if link == nil {
		return passed, fault
	}
	return p.probes.now, nil
}

// linkNamed returns the named interface if it has a link, and otherwise the fault. Both results are nil if the kernel
// does not respond.
func (p *Prober) linkNamed(name string) (link netlink.Link, fault error) {
	link, err := p.kernel.LinkByName(name)
	switch {
	case errors.As(err, new(netlink.LinkNotFoundError)):
		return nil, fmt.Errorf("%s does not exist", name)
	case err != nil:
		return nil, nil
	case !hasLink(link):
		return nil, fmt.Errorf("%s has no link", name)
	}
	return link, nil
}

// checkLAN checks an interface on which VIPs are announced. If the interface has no gateway, a reply from any host
// shows that the interface works.
func (p *Prober) checkLAN(name string, gateways []hop, probeTargets []netip.Addr) (passed time.Time, fault error) {
	link, fault := p.linkNamed(name)
	if link == nil {
		return passed, fault
	}
	if slices.ContainsFunc(gateways, func(h hop) bool { return h.link.Attrs().Index == link.Attrs().Index && !h.direct }) {
		return p.probes.now, nil
	}
	g := p.probes.probe(link, netip.Addr{}, func() ([]netip.Addr, []netip.Prefix) {
		own := p.prefixes(link)
		known := p.neighbours(link, resolved)
		return slices.DeleteFunc(slices.Concat(probeTargets, known), func(a netip.Addr) bool {
			source := sourceFor(a, own)
			return a.IsLinkLocalUnicast() || !source.Contains(a) ||
				slices.ContainsFunc(own, func(n netip.Prefix) bool { return n.Addr() == a })
		}), own
	})
	p.status.probeTargets = append(p.status.probeTargets, g.probeTargets()...)
	if g.silent {
		// To confirm this node's fault, a peer must get a reply from some other host on the LAN. The peer may know no
		// other host, so publish some of this node's neighbours for it to probe.
		known := slices.DeleteFunc(p.neighbours(link, resolved), netip.Addr.IsLinkLocalUnicast)
		p.status.probeTargets = append(p.status.probeTargets, known[:min(len(known), maxHosts/2)]...)
		return passed, silenceError{fmt.Errorf("no host responds on %s", name), g.failed}
	}
	return g.passed, nil
}

// checkStatic checks the interfaces of a node that routers reach by static routes. An interface without a link is
// harmless if it is a port of a bond or bridge, or if another of the interfaces has the default route.
func (p *Prober) checkStatic(interfaces []string, gateways []hop) (passed time.Time, fault error) {
	if slices.ContainsFunc(gateways, func(h hop) bool { return slices.Contains(interfaces, h.link.Attrs().Name) }) {
		return p.probes.now, nil
	}
	for _, name := range interfaces {
		if link, err := p.kernel.LinkByName(name); err == nil && !hasLink(link) && link.Attrs().MasterIndex == 0 {
			return passed, fmt.Errorf("%s has no link", name)
		}
	}
	return p.probes.now, nil
}

// hasLink reports whether l is up and has a carrier. hasLink ignores the operational state, because the kernel updates
// that state up to a second late.
func hasLink(l netlink.Link) bool {
	const up = unix.IFF_UP | unix.IFF_LOWER_UP
	return l.Attrs().RawFlags&up == up
}

// prefixes returns an interface's addresses with their prefix lengths, or nil after an error.
func (p *Prober) prefixes(link netlink.Link) (all []netip.Prefix) {
	addresses, _ := p.kernel.AddrList(link, netlink.FAMILY_ALL)
	for _, a := range addresses {
		bits, _ := a.Mask.Size()
		all = append(all, netip.PrefixFrom(addressOf(a.IP), bits))
	}
	return all
}

// neighbours returns the neighbours on an interface whose state matches the NUD_* bit mask `states`, or nil after an
// error.
func (p *Prober) neighbours(link netlink.Link, states int) (all []netip.Addr) {
	list, _ := p.kernel.NeighList(link.Attrs().Index, netlink.FAMILY_ALL)
	for _, n := range list {
		if n.State&states != 0 {
			all = append(all, addressOf(n.IP))
		}
	}
	return all
}

func addressOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip) // a nil ip gives the zero Addr
	return a.Unmap()
}
