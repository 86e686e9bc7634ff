package filter

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Allow or reject requests by the client's network. On a `tcp` or `tls` listener, rejected connections are reset.
type accessSettings struct {
	// Networks whose requests are allowed. If this key is set, clients that are in neither `allow` nor `deny`
	// get a 403.
	Allow []netip.Prefix `yaml:"allow" range:"1..10000" restricts:"true"`
	// Networks whose requests get a 403. If a client is in both `allow` and `deny`, the longest matching prefix
	// decides.
	Deny []netip.Prefix `yaml:"deny" range:"0..10000"`
}

// access allows requests or responds with 403, by the address of the client:
//
//	access: { allow: [10.0.0.0/8], deny: [10.6.0.0/16] }
//
// The longest matching prefix decides. Addresses without a match are allowed only if the allow list is empty. Behind
// trusted proxies, the filter checks the client address that they report. On a listener, the filter also handles tcp,
// tls and passthrough connections, which carry no requests, by resetting those that it rejects.
func access(n config.Node) (l7.Filter, error) {
	var c accessSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	if len(c.Allow)+len(c.Deny) == 0 {
		return l7.Filter{}, n.Errorf("access needs allow, deny or both")
	}
	var list networks
	for _, p := range c.Allow {
		list.add(p, true)
	}
	for _, p := range c.Deny {
		if list.allowed[p] {
			return l7.Filter{}, n.Key("deny").Errorf("%s is both allowed and denied", p)
		}
		list.add(p, false)
	}
	allowOthers := len(c.Allow) == 0
	check := func(client netip.Addr) error {
		if list.lookup(client, allowOthers) {
			return nil
		}
		return &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.AccessDenied}
	}
	return stock.Extend(l7.Filter{
		Name: "access", AddsNoRights: true, Authorizes: true,
		Request: func(s *l7.Session) (*l7.Response, error) {
			err := check(s.Client())
			if err == nil && !allowOthers {
				stock.Of(s).RestrictByAddress()
			}
			return nil, err
		},
		Connect: func(c *l7.Conn) error {
			// Accept HTTP connections here, because each of their requests is checked later. That check can send a 403,
			// and can use the client address that a trusted proxy reports.
			if c.HasRequests {
				return nil
			}
			return check(c.Client.Addr().Unmap())
		},
	}, stock.Extras{Admits: check}), nil
}

// networks finds the longest prefix that contains an address. A lookup takes one map access
// for each prefix length in use.
type networks struct {
	allowed map[netip.Prefix]bool
	lengths [2][]int // prefix lengths of IPv4 and of IPv6, longest first
}

func (l *networks) add(p netip.Prefix, allowed bool) {
	if l.allowed == nil {
		l.allowed = map[netip.Prefix]bool{}
	}
	l.allowed[p] = allowed
	lengths := &l.lengths[family(p.Addr())]
	if at, found := slices.BinarySearchFunc(*lengths, p.Bits(), func(a, b int) int { return cmp.Compare(b, a) }); !found {
		*lengths = slices.Insert(*lengths, at, p.Bits())
	}
}

func family(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// lookup reports whether an address is allowed. If none of the networks contains the address, it returns the argument
// `others`.
func (l *networks) lookup(a netip.Addr, others bool) bool {
	for _, bits := range l.lengths[family(a)] {
		p, err := a.Prefix(bits)
		if err != nil {
			break // clients on a Unix socket have no address
		}
		if allowed, ok := l.allowed[p]; ok {
			return allowed
		}
	}
	return others
}
