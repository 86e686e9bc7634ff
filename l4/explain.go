package l4

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

// Explain returns the decisions that the programs take for a flow, as of the last Apply.
func (d *Datapath) Explain(t steering.Tuple) Explanation {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := Explanation{Tuple: t, Row: -1, Slot: -1}
	hash := flowHash(d.steering.Seed, t)
	if e.explainService(d, hash) {
		return e
	}
	e.explainVIP(d.steering.VIPs)
	if e.VIP != nil {
		e.Row = rowOf(rowHash(d.steering, t))
		if takesFragments(d.steering, t.Dst.Addr()) {
			e.because("the VIP accepts fragments, so its rows do not depend on ports: all flows of %s use the same row", t.Src.Addr())
		}
		e.explainChain(d)
		e.explainHolders(d)
		if slices.Contains(d.steering.QUIC, *e.VIP) {
			e.because("the row applies to the first packets of a QUIC connection; its connection IDs select the node and the socket of the others")
			return e
		}
	}
	if e.VIP == nil || len(e.Chain) == 0 || e.Chain[0].Self {
		e.explainSlot(d, hash)
	}
	return e
}

func (e *Explanation) because(format string, a ...any) {
	e.Why = append(e.Why, fmt.Sprintf(format, a...))
}

func (e *Explanation) explainVIP(vips []steering.VIP) {
	dst := e.Tuple.Dst
	known := false
	for _, port := range []uint16{dst.Port(), 0} {
		for _, v := range vips {
			if v.Addr.Unmap() != dst.Addr().Unmap() {
				continue
			}
			known = true
			if e.VIP == nil && v.Port == port && v.Protocol == e.Tuple.Protocol {
				e.VIP = &v
			}
		}
	}
	switch {
	case e.VIP != nil:
		e.because("%s is a VIP", *e.VIP)
	case known:
		e.because("%s is the address of a VIP, but port %d/%s is not served: the kernel replies", dst.Addr(), dst.Port(), e.Tuple.Protocol)
	default:
		e.because("%s is not a VIP: packets pass unchanged", dst.Addr())
	}
}

func (e *Explanation) explainChain(d *Datapath) {
	if len(d.steering.Epochs) == 0 {
		e.Chain = []Hop{{Name: d.steering.Self, Address: d.options.Address, Self: true}}
		e.because("there is no epoch, so this node owns every row")
		return
	}
	chain := d.derived.chains[e.Row]
	if m, withdrawn := d.planner.failoverOwner(d.steering, e.VIP, e.Row); withdrawn {
		e.because("the listener drains on this node, so new connections go to %s", m.Name)
	}
	for i, owner := range chain {
		if owner < 0 {
			continue
		}
		m := d.derived.members[owner]
		hop := Hop{Name: m.Name, Address: m.Address, Self: m.Name == d.steering.Self}
		e.Chain = append(e.Chain, hop)
		if i == 0 {
			e.because("row %d belongs to %s", e.Row, hop.Name)
		} else {
			e.because("%[2]s owned row %[1]d before: it receives packets of connections that the current owner does not have", e.Row, hop.Name)
		}
	}
	if chain[0] < 0 {
		e.because("row %d accepts no new connections, because every node has weight 0", e.Row)
	}
}

// explainSlot repeats the decisions of bpf/socket.c.
func (e *Explanation) explainSlot(d *Datapath, hash uint64) {
	if leavesSlotsToQueues(d.steering) {
		e.because("if a listener is bound to %s, the receive queue of a new connection selects its slot", e.Tuple.Dst)
		return
	}
	bind, value, ok := d.bindOf(e.Tuple.Dst)
	if !ok {
		e.because("no listener of lbd is bound to %s on this node: the kernel handles the packet", e.Tuple.Dst)
		return
	}
	e.Bind = &bind
	index := uint32(value.Slot[slotOf(hash, int(value.Live))])
	for _, b := range d.steering.Binds {
		if bindKey(b.Bind) != bindKey(bind) {
			continue
		}
		e.Slot = slices.IndexFunc(b.Sockets, func(fd int) bool {
			cookie, err := d.planner.cookie(fd)
			return fd >= 0 && err == nil && cookie == d.applied.slots[index]
		})
	}
	if !d.report.Sockets.Steered {
		e.Slot = -1
		e.because("sk_lookup is off: the kernel selects the listening socket by its own hash")
		return
	}
	e.because("a new connection to %s goes to slot %d, one of %d ready slots", bind, e.Slot, value.Live)
}

func (d *Datapath) bindOf(dst netip.AddrPort) (netip.AddrPort, bpf.Bind, bool) {
	addresses := []netip.Addr{dst.Addr()}
	if dst.Addr().Unmap().Is4() {
		addresses = append(addresses, netip.IPv4Unspecified())
	}
	for _, a := range append(addresses, netip.IPv6Unspecified()) {
		bind := netip.AddrPortFrom(a, dst.Port())
		if value, ok := d.applied.binds[bindKey(bind)]; ok && value.Live > 0 {
			return bind, value, true
		}
	}
	return netip.AddrPort{}, bpf.Bind{}, false
}
