package l4

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Explain runs the programs on the first packet of a flow, and describes their decisions. It sends nothing, and changes
// none of the node's maps. The first call in a minute loads the programs again, which takes about 0.5 s.
func (d *Datapath) Explain(t steering.Tuple) (e Explanation, err error) {
	e = Explanation{Tuple: t, Row: -1, Slot: -1}
	if t.Src.Addr().Is4() != t.Dst.Addr().Is4() {
		return e, fmt.Errorf("%s and %s have different IP versions", t.Src.Addr(), t.Dst.Addr())
	}
	d.sandbox.mu.Lock()
	defer d.sandbox.mu.Unlock()
	s, err := d.sandbox.open(d.kernel)
	if err != nil {
		return e, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if s != nil && s.SteerPacket != nil {
		err = e.explainPacket(d, s)
	}
	if err != nil || e.Dropped || e.Service != "" || e.Node != "" {
		return e, err
	}
	err = e.explainSlot(d, s)
	return e, err
}

func (e *Explanation) because(format string, a ...any) {
	e.Why = append(e.Why, fmt.Sprintf(format, a...))
}

// explainPacket runs the XDP program on the flow's first packet, and describes the result.
//
// NAT services need a trick, because their backend is selected later, by nat.c. So explainPacket first clears the VIP's
// NAT flags in the sandbox, which makes XDP select the backend from the same ring as nat.c would. One run identifies
// the service, and explainService then finds the backend. A final run, with the flags restored, shows which node gets
// the packet.
func (e *Explanation) explainPacket(d *Datapath, s *sandbox) error {
	number, vip := d.applied.vipAt(e.Tuple.Dst.Addr())
	direct := vip
	for i := range direct.Port {
		direct.Port[i].Flags &^= bpf.ServedNAT
	}
	if err := errors.Join(s.forget(), s.Vips.Put(number, direct)); err != nil {
		return err
	}
	o, err := s.run(e.Tuple, ippacket.SYN)
	if err != nil {
		return err
	}
	if o.flow.Service != 0 {
		isNAT, err := e.explainService(d, s, o.flow)
		if err != nil || !isNAT {
			return err
		}
		if err := s.Vips.Put(number, vip); err != nil {
			return err
		}
		if o, err = s.run(e.Tuple, ippacket.SYN); err != nil {
			return err
		}
	}
	e.explainSteering(d, o)
	if e.Service != "" && e.Node == "" && !e.Dropped {
		e.explainTranslation(d)
	}
	return nil
}

// explainService finds the backend of a flow that the program has assigned to a service.
func (e *Explanation) explainService(d *Datapath, s *sandbox, f bpf.Flow) (isNAT bool, err error) {
	numbers := numbersOf(d.applied)
	i := slices.IndexFunc(d.steering.Services, func(s steering.SteeredService) bool { return numbers[unmappedVIP(s.VIP)] == f.Service })
	if i < 0 {
		return false, errors.New("the maps have a service that the node has not applied yet; try again")
	}
	service := d.steering.Services[i]
	e.VIP, e.Service, e.Row = service.VIP.Through(service.LastPort), service.Name, rowOf(f.Place)
	e.because("%s is service %s: packets go to its backends by %s", e.VIP, e.Service, service.Forward)
	if service.IsNAT() && e.explainNAT(d) {
		return true, nil
	}
	if err := s.copyService(f.Service); err != nil {
		return false, err
	}
	backendOf := func(flags byte) (b backend) {
		o, failed := s.run(e.Tuple, flags)
		e.Reason, e.Dropped = lb.Reason(o.Name), o.Verdict == "drop"
		b, unread := s.receiver(d.applied.backends, f.Service)
		err = errors.Join(err, failed, unread)
		return b
	}
	open, first := backendOf(ippacket.ACK), backendOf(ippacket.SYN) // ACK first, because a SYN removes the flow table entry
	if first.service != 0 {
		e.Backend, e.BackendPort = first.address.Addr(), first.port
	}
	if n := d.applied.rings[f.Service].at(e.Row); n != 0 {
		b := d.applied.backends[n]
		e.because("position %d of the ring belongs to %s", e.Row, nameOf(b.address.Addr(), b.port))
		if b != first && first.service != 0 {
			e.because("the flow table of this node keeps the client on %s", e.BackendName())
		}
	}
	if open != first && open.service != 0 {
		e.because("an open connection with these ports stays on %s", nameOf(open.address.Addr(), open.port))
	}
	if !service.IsNAT() && !e.Dropped {
		e.because("the XDP program hands the packet to %s (%s)", e.BackendName(), e.Reason)
	}
	return service.IsNAT() && !e.Dropped, err
}

// explainSteering describes the result for a packet that no direct service has claimed.
func (e *Explanation) explainSteering(d *Datapath, o runResult) {
	e.Reason, e.Dropped = lb.Reason(o.Name), o.Verdict == "drop"
	switch dst := e.Tuple.Dst; e.Reason {
	case terms.XDPNotVIP:
		e.because("%s is not a VIP: packets pass unchanged", dst.Addr())
		return
	case terms.XDPNoPort:
		e.because("%s is the address of a VIP, but port %d/%s is not served: the kernel replies", dst.Addr(), dst.Port(), e.Tuple.Protocol)
		return
	}
	if e.Dropped {
		e.because("the XDP program drops the packet (%s)", e.Reason)
		return
	}
	if e.Service == "" {
		e.VIP = steering.VIP{Addr: e.Tuple.Dst.Addr(), Port: e.Tuple.Dst.Port(), Protocol: e.Tuple.Protocol}.String()
	}
	e.Row = rowOf(rowHash(d.steering, e.Tuple))
	if len(d.steering.Epochs) > 0 {
		for _, owner := range d.derived.chains[e.Row] {
			if owner >= 0 {
				e.Chain = append(e.Chain, d.derived.members[owner].Name)
			}
		}
		if i := slices.IndexFunc(d.derived.members, func(m steering.Member) bool { return m.Address.Unmap() == o.to }); i >= 0 &&
			o.to != e.Tuple.Dst.Addr() {
			e.Node = d.derived.members[i].Name
		}
		e.explainHolders(d)
	}
	if e.Node == "" {
		e.because("the XDP program passes the packet to this node (%s)", e.Reason)
	} else {
		e.because("the XDP program sends the packet to %s (%s)", e.Node, e.Reason)
	}
}

// explainSlot runs the sk_lookup program. s may be nil.
func (e *Explanation) explainSlot(d *Datapath, s *sandbox) error {
	if s == nil || !d.report.Sockets.Steered {
		e.because("sk_lookup is off: the kernel selects the listening socket by its own hash")
		return nil
	}
	cookie, passes, err := s.selectSocket(e.Tuple)
	if err != nil {
		return err
	}
	for _, b := range d.steering.Binds {
		if slot := slices.Index(b.Sockets, d.upkeep.sockets[cookie]); cookie != 0 && slot >= 0 {
			e.Slot = slot
			e.because("a new connection to %s goes to slot %d", b.Bind, slot)
			return nil
		}
	}
	switch {
	case passes:
		e.because("sk_lookup selects no slot: the kernel looks for a listening socket")
	case !slices.ContainsFunc(d.steering.Binds, func(b steering.SteeredBind) bool { return b.Bind.Port() == e.Tuple.Dst.Port() }):
		e.because("sk_lookup refuses the connection: no socket is bound to this port of the VIP")
	default:
		e.Reason, e.Dropped = terms.XDPNoSlot, true
	}
	return nil
}
