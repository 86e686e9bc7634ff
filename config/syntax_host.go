package config

import (
	"fmt"
	"net/netip"
	"strings"
)

// This file analyses the host conditions of routes: what a wrong one may mean, and which others include one.

// isHostPattern reports whether a Host field may name s, which is no IPv6 address.
func isHostPattern(s string) bool {
	return s != "" && s != "_" && len(s) <= 253 && !strings.HasPrefix(s, ".") && !strings.Contains(s, "..") &&
		!strings.ContainsFunc(s, func(r rune) bool {
			return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~!$&'()+;=", r))
		})
}

// hostPatternHint guesses what was meant by a host that can't be matched.
func hostPatternHint(name string) string {
	_, err := netip.ParseAddr(name)
	switch {
	case err == nil:
		return fmt.Sprintf("write %q", "["+name+"]")
	case strings.Contains(name, "*"):
		return "a wildcard is *. and the rest of the name"
	case strings.ContainsFunc(name, func(r rune) bool { return r > 0x7e }):
		return "write it as DNS has it, xn--..."
	case strings.Contains(name, ":"):
		return "hosts match without their port"
	}
	return ""
}

// widerHosts are the hosts of routes that match all that a host matches.
func widerHosts(host string) []string {
	if host == "" {
		return []string{""}
	}
	wider := []string{"", host}
	name := strings.TrimPrefix(host, "*.")
	for {
		_, parent, ok := strings.Cut(name, ".")
		if !ok {
			return wider
		}
		wider, name = append(wider, "*."+parent), parent
	}
}
