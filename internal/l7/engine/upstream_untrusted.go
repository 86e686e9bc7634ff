package engine

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// The address that a filter picks may come from a tenant, who could aim it at the admin socket, at a private service,
// or at the proxy itself.

// addressOf returns the address of a picked backend as a pool would list it.
func addressOf(b *l7.Backend) (string, error) {
	switch {
	case b.Socket == "" && strings.HasPrefix(b.Address, "unix:"):
		return "", errors.New("its Address cannot name a Unix socket; set Backend.Socket")
	case b.Socket == "":
		return b.Address, nil
	case b.PublicOnly:
		return "", fmt.Errorf("a Unix socket: %w", errNotPublic)
	case b.Address != "" && b.Address != "unix:"+b.Socket:
		return "", errors.New("it has both an Address and a Socket")
	}
	return "unix:" + b.Socket, nil
}

var errNotPublic = errors.New("refused by Backend.PublicOnly")

// keepPublic removes all but the public addresses of other hosts, and fails if none is left. It may block.
func keepPublic(all []netip.Addr) ([]netip.Addr, error) {
	first := all[0].Unmap()
	all = slices.DeleteFunc(all, func(a netip.Addr) bool { return !isPublic(a) || !leavesHost(a) })
	if len(all) == 0 {
		return nil, fmt.Errorf("%v is private, local or without a route: %w", first, errNotPublic)
	}
	return all, nil
}

// leavesHost asks the kernel for the route, because a VIP is local although no interface has it as an address.
func leavesHost(a netip.Addr) bool {
	routes, err := netlink.RouteGet(a.Unmap().AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST
}

var (
	globalIPv6 = netip.MustParsePrefix("2000::/3")
	nat64      = netip.MustParsePrefix("64:ff9b::/96")
	// special lists the networks of IANA's special-purpose registries (RFC 6890) that package netip takes for global.
	special = func() (all []netip.Prefix) {
		for text := range strings.FieldsSeq(`0.0.0.0/8 100.64.0.0/10 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 198.18.0.0/15
			198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 2001::/23 2001:db8::/32 2002::/16 3fff::/20`) {
			all = append(all, netip.MustParsePrefix(text))
		}
		return all
	}()
)

func isPublic(a netip.Addr) bool {
	a = a.Unmap()
	if nat64.Contains(a) {
		a = netip.AddrFrom4([4]byte(a.AsSlice()[12:]))
	}
	if a.Is6() && !globalIPv6.Contains(a) { // this also refuses an address with a zone
		return false
	}
	return a.IsGlobalUnicast() && !a.IsPrivate() && !slices.ContainsFunc(special, func(p netip.Prefix) bool { return p.Contains(a) })
}

const (
	maxHops = 8
	hopName = "cirque" // the proxy's entry in CDN-Loop (RFC 8586)
)

func countHops(h l7.Header) (n int) {
	for i := range h {
		if httpfield.EqualFold(h[i].Name, "cdn-loop") {
			n += strings.Count(h[i].Value, hopName)
		}
	}
	return n
}

// addHop marks the backend's request with one more hop than the client's, even if a filter has removed the earlier ones.
func (x *Exchange) addHop() {
	for range countHops(x.Session.Request.Header) + 1 - countHops(x.UpstreamRequest.Header) {
		x.UpstreamRequest.Header.Add("CDN-Loop", hopName)
	}
}

// MayLoop reports whether the request may be one that its own route has sent to a picked backend.
func (x *Exchange) MayLoop() bool {
	return len(x.chain.pick) > 0 && countHops(x.Session.Request.Header) > 0
}

// HasLooped reports whether the request has made too many hops to go to another picked address.
func (x *Exchange) HasLooped() bool { return countHops(x.Session.Request.Header) >= maxHops }
