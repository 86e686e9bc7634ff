package worker

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// datagramGroup holds the UDP sockets that the proxy reads for one address.
type datagramGroup struct {
	control.DatagramSockets
	fds      []int // owned by the proxy
	steering []int // descriptors for BPF steering; if empty, the kernel's hash selects the socket
}

// setDatagrams replaces the UDP sockets of an address. Connections on the old sockets drain.
func (p *process) setDatagrams(m control.Message) error {
	var r control.DatagramRequest
	err := json.Unmarshal(m.Body, &r)
	if err == nil && len(m.Fds) < len(r.Numbers) {
		err = fmt.Errorf("%d UDP sockets for %d threads", len(m.Fds), len(r.Numbers))
	}
	if err != nil {
		control.CloseAll(m.Fds)
		return err
	}
	g := datagramGroup{DatagramSockets: r.DatagramSockets, fds: m.Fds[:len(r.Numbers)], steering: m.Fds[len(r.Numbers):]}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.draining {
		control.CloseAll(m.Fds)
		return nil
	}
	old := p.datagrams[r.Bind]
	delete(p.datagrams, r.Bind)
	var errs []error
	for thread, fd := range g.fds {
		errs = append(errs, p.server.AcceptDatagrams(thread, r.Listener, fd, proxy.ConnectionIDs{
			Secret: r.Secret, Node: r.Node, Socket: r.Numbers[thread], Steered: len(g.steering) > 0,
		}))
	}
	if len(g.fds) > 0 {
		if p.datagrams == nil {
			p.datagrams = map[netip.AddrPort]datagramGroup{}
		}
		p.datagrams[r.Bind] = g
	}
	for _, fd := range old.fds {
		p.server.StopAccept(old.Listener, fd)
	}
	control.CloseAll(old.steering)
	return errors.Join(errs...)
}

// steering returns duplicates of an address's steering descriptors, for the next supervisor.
func (p *process) steering(m control.Message) ([]int, error) {
	var bind netip.AddrPort
	if err := json.Unmarshal(m.Body, &bind); err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	var fds []int
	for _, fd := range p.datagrams[bind].steering {
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			control.CloseAll(fds)
			return nil, err
		}
		fds = append(fds, dup)
	}
	return fds, nil
}
