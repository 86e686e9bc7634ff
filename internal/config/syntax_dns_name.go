package config

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// This file checks the host names of backends and of their sources.

// nameHasPort reports whether an address is a host name with a port. A name whose last label is all digits is rejected,
// because it is probably a mistyped IP address.
func nameHasPort(address string) bool {
	host, port, _ := strings.Cut(address, ":")
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0 && isDNSName(host) &&
		!strings.HasSuffix("."+strings.TrimRight(strings.TrimSuffix(host, "."), "0123456789"), ".")
}

// dnsNameHint returns the advice for a backend that is neither an address nor a host name with a port.
func dnsNameHint(address string) string {
	if a, err := netip.ParseAddr(address); err == nil {
		return fmt.Sprintf("the port is missing: %q", netip.AddrPortFrom(a, 80))
	}
	if nameHasPort(address + ":80") {
		return fmt.Sprintf("the port is missing: %q", address+":80")
	}
	return `such as "192.0.2.10:80", "[2001:db8::1]:80" or "app.internal:80"`
}

// isDNSName reports whether s is a valid DNS name, with labels of letters, digits, hyphens and underscores.
func isDNSName(s string) bool {
	s = strings.TrimSuffix(s, ".")
	if s == "" || len(s) > 253 {
		return false
	}
	for label := range strings.SplitSeq(s, ".") {
		if label == "" || len(label) > 63 || strings.ContainsFunc(label, func(r rune) bool {
			return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '-' || r == '_')
		}) {
			return false
		}
	}
	return true
}
