package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Register says which backends scripts may register in a pool.
type Register struct {
	// Networks of the backends, such as `10.0.1.0/24`. Loopback and link-local addresses need a network of their own,
	// such as `127.0.0.0/8`.
	Networks []netip.Prefix `yaml:"networks" need:"true" range:"1..1000"`
	// Ports of the backends, such as `8080` or `9000-9099`.
	Ports []PortRange `yaml:"ports" need:"true" range:"1..1000"`
}

// CheckRegistered returns why the pool does not admit a registered backend, or nil if it does. p may be nil.
//
// An address must be in its canonical form. Otherwise one server could be in the pool twice, and so escape its drain.
func (p *Pool) CheckRegistered(address string) error {
	at, err := netip.ParseAddrPort(address)
	switch {
	case p == nil:
		return errors.New("its pool does not exist")
	case p.Register == nil:
		return errors.New("its pool has no key `register`")
	case err != nil:
		return errors.New("it is not an IP address with a port")
	case at.Addr().Zone() != "":
		return errors.New("its address has a zone")
	case canonicalAddress(address) != address:
		return fmt.Errorf("its address must be written as %s", canonicalAddress(address))
	case at.Addr().IsUnspecified() || at.Addr().IsMulticast():
		return errors.New("lbd cannot connect to its address")
	case !p.Register.admits(at.Addr()):
		return errors.New("register.networks of its pool does not admit its address")
	case !slices.ContainsFunc(p.Register.Ports, func(r PortRange) bool { return r.From <= at.Port() && at.Port() <= r.To }):
		return errors.New("register.ports of its pool does not admit its port")
	case p.Bind.IsValid() && at.Addr().Is4() != p.Bind.Unmap().Is4():
		return errors.New("it cannot be reached from the pool's bind")
	}
	return nil
}

// admits reports whether an address is in one of the networks. A wide network such as 0.0.0.0/0 does not admit the
// node's loopback addresses, nor the link-local one at which a cloud serves credentials.
func (r *Register) admits(a netip.Addr) bool {
	isLocal := func(a netip.Addr) bool { return a.IsLoopback() || a.IsLinkLocalUnicast() }
	return slices.ContainsFunc(r.Networks, func(n netip.Prefix) bool { return n.Contains(a) && (!isLocal(a) || isLocal(n.Addr())) })
}

// ListsAllBackends reports whether the pool has no backends other than those in its text.
func (p *Pool) ListsAllBackends() bool { return p.Discover == nil && p.Register == nil }

// PortRange is an inclusive range of ports.
type PortRange struct{ From, To uint16 }

// UnmarshalText reads "9000-9099" or "8080".
func (r *PortRange) UnmarshalText(text []byte) error {
	first, last, isRange := strings.Cut(string(text), "-")
	if !isRange {
		last = first
	}
	from, err1 := strconv.ParseUint(first, 10, 16)
	to, err2 := strconv.ParseUint(last, 10, 16)
	if err1 != nil || err2 != nil || from == 0 || from > to {
		return fmt.Errorf("%q is not a port such as 8080, or a range such as 9000-9099", text)
	}
	r.From, r.To = uint16(from), uint16(to)
	return nil
}

// MarshalText writes "9000-9099" or "8080".
func (r PortRange) MarshalText() ([]byte, error) {
	if r.From == r.To {
		return fmt.Append(nil, r.From), nil
	}
	return fmt.Appendf(nil, "%d-%d", r.From, r.To), nil
}
