package node

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/config"
)

// addressWatch tracks the host's own addresses. The node needs them to recognise VIPs: a listener's address is not a
// VIP if it is one of the host's own.
type addressWatch struct {
	list   []netip.Addr // from the last successful read
	readAt time.Time
	err    error // nil if the last read succeeded
}

// refresh reads the addresses at most every addressesEvery, and reports whether they changed. If
// Options.AddressesChanged is set, the addresses are read again only after a notification or an error.
func (w *addressWatch) refresh(o Options) bool {
	now := o.Now()
	if now.Sub(w.readAt) < addressesEvery {
		return false
	}
	select {
	case <-o.AddressesChanged:
	default:
		if o.AddressesChanged != nil && w.err == nil && !w.readAt.IsZero() {
			return false
		}
	}
	found, err := o.Addresses()
	w.readAt, w.err = now, err
	if err != nil || slices.Equal(found, w.list) {
		return false
	}
	w.list = found
	return true
}

// HasVIP reports whether a listener's address is a VIP on this host.
func HasVIP(c *config.Config) bool {
	own, err := hostAddresses()
	return err == nil && slices.ContainsFunc(c.Listeners, func(l *config.Listener) bool { return !plan.IsLocal(l.Bind.Addr(), own) })
}

// hostAddresses returns the addresses of the interfaces other than lo.
func hostAddresses() ([]netip.Addr, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the interfaces: %w", err)
	}
	var all []netip.Addr
	for _, i := range interfaces {
		if i.Flags&net.FlagLoopback != 0 {
			continue
		}
		addresses, err := i.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list the addresses of %s: %w", i.Name, err)
		}
		for _, a := range addresses {
			if p, ok := a.(*net.IPNet); ok {
				if ip, ok := netip.AddrFromSlice(p.IP); ok {
					all = append(all, ip.Unmap())
				}
			}
		}
	}
	return all, nil
}
