package l4

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

// runRefresh keeps the next hops of peers and backends current.
func (d *Datapath) runRefresh() {
	timer := time.NewTimer(refreshEvery)
	defer timer.Stop()
	var restsUntil time.Time
	for retries := 0; ; {
		select {
		case <-d.stop:
			return
		case <-d.refreshNow:
			retries = maxRetries
		case <-d.neighbours.Changed():
			// Two hosts that fight over an address must not keep a CPU busy.
			timer.Reset(time.Until(restsUntil))
			continue
		case <-timer.C:
			began := time.Now()
			d.mu.Lock()
			_ = d.readHost() // reconcile reports errors
			complete := d.refreshNextHops()
			d.refreshNAT()
			d.confirmNATNeighbours()
			d.mu.Unlock()
			restsUntil = time.Now().Add(min(10*time.Since(began), refreshEvery))
			retries--
			if complete {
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

// refreshNextHops updates the next hops of all peers and backends, and reports whether it found all that are needed.
func (d *Datapath) refreshNextHops() bool {
	if d.kernel == nil {
		return true
	}
	clear(d.missing)
	clear(d.notes)
	d.narrowed = nil
	defer d.refreshSearches()
	if len(d.applied.peers) < 2 && len(d.applied.backends) == 0 {
		d.peerMTU = 0
		d.limitQUIC(0)
		return true
	}
	w, err := d.findNextHops()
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
		if p.MTU != netdev.MaxMTU && (routeMTU == 0 || int(p.MTU) < routeMTU) {
			routeMTU = int(p.MTU)
		}
		if note := d.kernel.narrow(index, &p, monotonic()); note != "" {
			d.notes[note] = true
		}
		if problem := d.narrowByHeartbeats(&p); problem != "" {
			d.narrowed = append(d.narrowed, problem)
			routeMTU = min(routeMTU, int(p.MTU))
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
		if d.applied.translates(v) && b.Ifindex != 0 {
			continue // NAT needs only the route, because its programs find the next hop
		}
		if v.keeps() { // do not report a missing next hop for a backend that is down
			d.noteMissing(missing)
		}
	}
	d.linkAddresses.Store(&w.used)
	return len(d.missing) == 0
}

// hasNewLinkAddress reports whether a next hop has another MAC address than the programs use, as after a gratuitous ARP.
func (d *Datapath) hasNewLinkAddress(n *netlink.Neigh) bool {
	all := d.linkAddresses.Load()
	if all == nil || n.State&netdev.Resolved == 0 {
		return false
	}
	address, _ := netip.AddrFromSlice(n.IP)
	used, isNextHop := (*all)[netdev.OnLink{Index: n.LinkIndex, Addr: address.Unmap()}]
	return isNextHop && !bytes.Equal(used, n.HardwareAddr)
}

// noteMissing adds to the Report the reason why XDP cannot send to a peer or backend. It ignores a nil error.
func (d *Datapath) noteMissing(why error) {
	switch {
	case errors.Is(why, errByKernel):
		d.notes[why.Error()] = true
	case why != nil:
		d.missing[why.Error()] = true
	}
}
