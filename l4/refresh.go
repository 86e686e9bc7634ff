package l4

import (
	"errors"
	"runtime"
	"slices"
	"time"

	"github.com/cirque-lb/lb/bpf"
)

// runRefresh keeps the next hops of peers current, and the programs attached.
func (d *Datapath) runRefresh() {
	timer := time.NewTimer(refreshEvery)
	defer timer.Stop()
	for retries := 0; ; {
		select {
		case <-d.stop:
			return
		case <-d.refreshNow:
			retries = maxRetries
		case <-timer.C:
			d.mu.Lock()
			d.reattach()
			complete := d.refreshNextHops()
			d.refreshNAT()
			d.mu.Unlock()
			if retries--; complete {
				retries = 0
			}
		}
		if retries > 0 {
			timer.Reset(retryEvery)
		} else {
			timer.Reset(refreshEvery)
		}
	}
}

// reattach attaches the programs to interfaces that appeared, or were created again under
// the same name: a bond, a VLAN, a reloaded driver.
func (d *Datapath) reattach() {
	if d.attach == nil || d.migration != nil {
		return
	}
	runtime.LockOSThread() // the thread's network namespace decides which interface a number means
	defer runtime.UnlockOSThread()
	if currentNamespace() != d.attach.namespace {
		return // in tests, one process has several namespaces
	}
	before := d.report.Interfaces
	if d.readHost() != nil {
		return // the next refresh tries again
	}
	d.place()
	for _, now := range d.report.Interfaces {
		if slices.Contains(before, now) {
			continue
		}
		d.options.Log.Warn("updating the fast path after a change of an interface", "interface", now.Name, "mode", now.Mode, "why", now.Why)
		if len(d.applied.routes) > 0 {
			d.noteProblem(d.arp.set())
		}
	}
}

// refreshNextHops reports whether every peer has a next hop.
func (d *Datapath) refreshNextHops() bool {
	if d.kernel == nil {
		return true
	}
	clear(d.missing)
	clear(d.notes)
	defer d.dropPreviousBackends(time.Now())
	if len(d.applied.peers) < 2 && len(d.applied.backends) == 0 {
		d.peerMTU = 0
		d.limitQUIC(0)
		return true
	}
	w, err := findNextHops(d.network)
	if err != nil {
		d.missing[err.Error()] = true
		return false
	}
	d.peerMTU = 0
	routeMTU := 0
	for index, address := range d.applied.peers {
		if index == bpf.Self {
			continue
		}
		p, missing := w.peer(address.Addr())
		d.noteMissing(missing)
		if p.MTU != maxMTU && (routeMTU == 0 || int(p.MTU) < routeMTU) {
			routeMTU = int(p.MTU)
		}
		if note := d.kernel.narrow(index, &p, monotonic()); note != "" {
			d.notes[note] = true
		}
		if slices.Contains(d.down, address.Addr()) {
			p.Flags |= bpf.PeerDown
		}
		d.kernel.storePeer(index, p)
		if d.peerMTU == 0 || int(p.MTU) < d.peerMTU {
			d.peerMTU = int(p.MTU)
		}
	}
	d.limitQUIC(routeMTU)
	for n, v := range d.applied.backends {
		b := d.kernel.loadBackend(n)
		missing := w.backend(&b)
		d.kernel.storeBackend(n, b)
		if v.port != 0 && b.Ifindex != 0 {
			continue // NAT needs only the route, because the kernel sends its packets
		}
		if v.keeps { // a backend that is down needs no next hop
			d.noteMissing(missing)
		}
	}
	return len(d.missing) == 0
}

// noteMissing records for the report why the kernel has to send the packets to a peer or
// backend.
func (d *Datapath) noteMissing(why error) {
	switch {
	case errors.Is(why, errByKernel):
		d.notes[why.Error()] = true
	case why != nil:
		d.missing[why.Error()] = true
	}
}
