package l4

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
)

// NeighbourCheck finds VIPs in the subnet of a network interface. Hosts in that subnet cannot reach such a VIP. They
// look the address up by ARP (RFC 826) or neighbour discovery (RFC 4861), and lbd does not answer, because every node
// of a cluster has the VIP. The methods may be called concurrently.
type NeighbourCheck struct {
	network *netlink.Handle
	vips    func() []netip.Addr

	mu         sync.Mutex // guards unanswered
	unanswered []Unanswered
}

// Unanswered is a VIP that lies in a local subnet, but for which no host answers ARP or neighbour discovery.
type Unanswered struct {
	VIP       netip.Addr
	Interface string
	Network   netip.Prefix // the subnet of Interface
}

// Timing and limits of the check. lookupTime is how long to wait for the kernel to resolve an address. It covers the
// kernel's three attempts, with a margin for a busy host.
const (
	lookupEvery = time.Minute
	lookupTime  = 5 * time.Second
	maxLookups  = 256 // per round; a sample suffices, because all VIPs of a subnet fail for the same reason
)

// NewNeighbourCheck opens netlink in the network namespace of the caller. The vips callback is called in each round,
// and returns the addresses to check.
func NewNeighbourCheck(vips func() []netip.Addr) (*NeighbourCheck, error) {
	network, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	return &NeighbourCheck{network: network, vips: vips}, nil
}

// Unanswered returns the result of the last round, sorted by VIP.
func (l *NeighbourCheck) Unanswered() []Unanswered {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.unanswered)
}

// Run looks up all VIPs every minute, and within 10 s after the list of VIPs has changed. It returns when ctx ends.
func (l *NeighbourCheck) Run(ctx context.Context) error {
	defer l.network.Close()
	ticker := time.NewTicker(lookupTime)
	defer ticker.Stop()
	// `asked` holds the addresses that the kernel is resolving right now, and `known` the candidates of the last round.
	var asked, known map[netdev.OnLink]Unanswered
	var last time.Time
	for {
		candidates, err := l.candidates()
		switch {
		case err != nil: // the next tick tries again
		case asked != nil:
			if !l.judge(asked) {
				last = time.Time{} // the next tick asks again
			}
			asked = nil
		case !maps.Equal(candidates, known) || time.Since(last) >= lookupEvery:
			asked, known, last = candidates, candidates, time.Now()
			for key := range candidates {
				netdev.Resolve(l.network, key)
			}
			// Give the kernel the full lookupTime from now. On a busy host, the next tick might otherwise be due
			// already.
			ticker.Reset(lookupTime)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// candidates returns the VIPs that are part of the network of an interface.
func (l *NeighbourCheck) candidates() (map[netdev.OnLink]Unanswered, error) {
	found := map[netdev.OnLink]Unanswered{}
	vips := l.vips()
	if len(vips) == 0 {
		return found, nil
	}
	links, err := l.network.LinkList()
	if err != nil {
		return nil, err
	}
	for _, link := range links {
		if a := link.Attrs(); a.Flags&net.FlagLoopback != 0 || a.Flags&net.FlagUp == 0 || a.RawFlags&unix.IFF_NOARP != 0 {
			continue
		}
		addresses, err := l.network.AddrList(link, netlink.FAMILY_ALL)
		if err != nil {
			return nil, err
		}
		for _, a := range addresses {
			ip, _ := netip.AddrFromSlice(a.IP)
			ones, _ := a.Mask.Size()
			network, err := ip.Unmap().Prefix(ones)
			for _, vip := range vips {
				if err == nil && len(found) < maxLookups && !network.IsSingleIP() && network.Contains(vip) {
					found[netdev.OnLink{Index: link.Attrs().Index, Addr: vip}] = Unanswered{vip, link.Attrs().Name, network}
				}
			}
		}
	}
	return found, nil
}

// judge records which of the asked addresses the kernel could not resolve. If the kernel has meanwhile dropped an
// address from its neighbour table, the address keeps its last result and judge returns false.
func (l *NeighbourCheck) judge(asked map[netdev.OnLink]Unanswered) (isComplete bool) {
	neighbours, err := netdev.ReadNeighbours(l.network)
	if err != nil {
		return false
	}
	isComplete = true
	l.mu.Lock()
	defer l.mu.Unlock()
	var failed []Unanswered
	for key, u := range asked {
		n, known := neighbours[key]
		isComplete = isComplete && known
		if known && n.State == unix.NUD_FAILED || !known && slices.Contains(l.unanswered, u) {
			failed = append(failed, u)
		}
	}
	slices.SortFunc(failed, func(a, b Unanswered) int { return a.VIP.Compare(b.VIP) })
	l.unanswered = failed
	return isComplete
}
