package l4

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

const (
	nextHopTTL   = 30 * time.Second // how long the programs may use a next hop without a refresh
	refreshEvery = 5 * time.Second
	retryEvery   = 100 * time.Millisecond // while the MAC address of a new peer is unknown
	maxRetries   = 20                     // further attempts wait for the regular refresh
)

// errByKernel is reported as a note, not as a problem, because no faster path exists.
var errByKernel = errors.New("XDP cannot send through this interface, so the kernel sends the packets, which is slower")

// nextHops fills in the next hops of peers and backends.
type nextHops struct {
	*netdev.Routes
	placed placement
	used   linkAddresses
}

// linkAddresses has the MAC address that the programs use for each next hop, or nil if it is not resolved.
type linkAddresses map[netdev.OnLink]net.HardwareAddr

func (d *Datapath) findNextHops() (*nextHops, error) {
	routes, err := netdev.ReadRoutes(d.network, d.host, d.routingDomains())
	return &nextHops{routes, d.placed, linkAddresses{}}, err
}

// peer builds a peer's entry for the BPF map, including its next hop. If XDP cannot send to the peer, the entry makes
// the kernel send the packets instead. The error then gives the reason, which appears in the Report.
func (w *nextHops) peer(address netip.Addr) (p bpf.Peer, missing error) {
	p = bpf.Peer{Address: bpf.AddressOf(address), MTU: netdev.MaxMTU}
	found, err := w.Find("peer", address)
	if err != nil {
		return p, err
	}
	iface := found.Link
	p.Ifindex, p.MTU = uint32(iface.Attrs().Index), found.MTU
	p.Flags = w.placed.egress(iface)
	if p.Flags != bpf.PeerByKernel || netdev.IsEthernet(iface) { // bpf/split.h needs them even if the kernel sends
		p.MACs, err = w.macs(found)
	}
	if p.Flags == bpf.PeerByKernel {
		return p, fmt.Errorf("peer %s is behind %s, a %s: %w", address, iface.Attrs().Name, iface.Type(), errByKernel)
	}
	if err != nil {
		return p, fmt.Errorf("MAC address of peer %s: %w", address, err)
	}
	p.ValidUntil = monotonic() + uint64(nextHopTTL)
	return p, nil
}

// backend finds a backend's next hop, and stores it in b. If XDP cannot send to the backend, the error gives the
// reason.
func (w *nextHops) backend(b *bpf.Backend) (missing error) {
	address := b.Address.Addr()
	b.Source, b.ValidUntil, b.Ifindex, b.MTU, b.MACs = bpf.Address{}, 0, 0, netdev.MaxMTU, [2][6]byte{}
	b.Flags &= plannedBackendFlags | bpf.BackendSilent
	found, err := w.Find("backend", address)
	if err != nil {
		return err
	}
	if found.Source.IsValid() {
		b.Source = bpf.AddressOf(found.Source)
	}
	if found.Local {
		b.Flags |= bpf.BackendHere
		return nil
	}
	link := found.Link.Attrs()
	b.Ifindex, b.MTU = uint32(link.Index), found.MTU
	b.Flags |= w.placed.egress(found.Link)
	if netdev.IsEthernet(found.Link) {
		b.MACs, err = w.macs(found)
	}
	switch {
	case b.Flags&bpf.BackendByKernel != 0:
		return fmt.Errorf("backend %s is behind %s, a %s: %w", address, link.Name, found.Link.Type(), errByKernel)
	case err != nil:
		return fmt.Errorf("MAC address of backend %s: %w", address, err)
	}
	b.ValidUntil = monotonic() + uint64(nextHopTTL)
	return nil
}

// macs returns the destination and the source of the frames to a next hop.
func (w *nextHops) macs(hop netdev.NextHop) (macs [2][6]byte, err error) {
	mac, err := w.MAC(hop.Link.Attrs().Index, hop.Gateway)
	w.used[netdev.OnLink{Index: hop.Link.Attrs().Index, Addr: hop.Gateway}] = mac
	if err == nil {
		copy(macs[0][:], mac)
		copy(macs[1][:], hop.Link.Attrs().HardwareAddr)
	}
	return macs, err
}
