package config

import (
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"
)

// ServiceBind is the address of a service: a VIP with one port or a range of ports. Port 0 stands for all ports of the
// VIP that are not bound otherwise.
type ServiceBind struct {
	first netip.AddrPort
	last  uint16
}

// parseServiceBind reads "192.0.2.10:53" or "192.0.2.10:30000-30100".
func parseServiceBind(text string) (ServiceBind, *scalarProblem) {
	first, last, isRange := strings.Cut(text, "-")
	at, err := netip.ParseAddrPort(first)
	if !isRange || err != nil {
		at, problem := parseAddrPort(text)
		if problem == nil && at.Port() == 0 {
			return ServiceBind{at, math.MaxUint16}, nil
		}
		return ServiceBind{at, at.Port()}, problem
	}
	port, err := strconv.ParseUint(last, 10, 16)
	if err != nil || at.Port() == 0 || uint16(port) < at.Port() {
		return ServiceBind{}, isNot(text, "an address with a range of ports",
			`write two ports from 1 to 65535, the lower one first: "192.0.2.10:30000-30100"`)
	}
	return ServiceBind{netip.AddrPortFrom(at.Addr().Unmap(), at.Port()), uint16(port)}, nil
}

// Addr returns the VIP.
func (b ServiceBind) Addr() netip.Addr { return b.first.Addr() }

// Port returns the first port.
func (b ServiceBind) Port() uint16 { return b.first.Port() }

// LastPort returns the last port.
func (b ServiceBind) LastPort() uint16 { return b.last }

// IsRange reports whether b has more than one port.
func (b ServiceBind) IsRange() bool { return b.last != b.Port() }

// HasPort reports whether a port is between the first and the last one.
func (b ServiceBind) HasPort(port uint16) bool { return b.Port() <= port && port <= b.last }

func (b ServiceBind) String() string {
	if b.IsRange() && b.Port() != 0 {
		return fmt.Sprintf("%s-%d", b.first, b.last)
	}
	return validString(b.first.IsValid(), b.first)
}

// MarshalText formats b in the syntax of the configuration file, such as 192.0.2.10:53.
func (b ServiceBind) MarshalText() ([]byte, error) { return []byte(b.String()), nil }

// UnmarshalText reads the result of MarshalText.
func (b *ServiceBind) UnmarshalText(text []byte) error {
	read, problem := parseServiceBind(string(text))
	if problem != nil {
		return fmt.Errorf("%q is not an address with a port or a range of ports", text)
	}
	*b = read
	return nil
}
