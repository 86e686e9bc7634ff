package h1

import (
	"net/netip"
	"strings"
)

// Authority is a host with its port in canonical form (RFC 3986 sections 3.2 and 6.2.2.1).
// Different spellings of a host have equal names.
type Authority struct {
	Name string // lower case, without a trailing dot; an IPv6 address is in brackets
	Port uint16 // 0 if there is none
}

// ParseAuthority parses host[:port], as in Host, :authority and targets in absolute form.
// It rejects user information, escapes and empty labels.
func ParseAuthority(s string) (a Authority, ok bool) {
	if strings.HasPrefix(s, "[") {
		return parseIPv6(s)
	}
	end, upper := 0, false
	for end < len(s) && s[end] != ':' {
		c := s[end]
		if class[c]&inHost == 0 || c == '.' && (end == 0 || s[end-1] == '.') {
			return a, false
		}
		upper = upper || 'A' <= c && c <= 'Z'
		end++
	}
	if end == 0 {
		return a, false
	}
	a.Name = strings.TrimSuffix(s[:end], ".")
	if upper {
		a.Name = strings.ToLower(a.Name)
	}
	a.Port, ok = parsePort(s[end:])
	return a, ok
}

// parseIPv6 parses an address in brackets. It rejects zones, which only have a meaning on
// the client (RFC 6874 section 1).
func parseIPv6(s string) (a Authority, ok bool) {
	end := strings.IndexByte(s, ']')
	if end < 0 {
		return a, false
	}
	address, err := netip.ParseAddr(s[1:end])
	if err != nil || !address.Is6() || address.Zone() != "" {
		return a, false
	}
	var buf [48]byte
	name := append(address.AppendTo(append(buf[:0], '[')), ']')
	a.Name = s[:end+1]
	if a.Name != string(name) { // the comparison does not allocate
		a.Name = string(name)
	}
	a.Port, ok = parsePort(s[end+1:])
	return a, ok
}

// parsePort parses an empty string, or a colon followed by optional digits.
func parsePort(s string) (port uint16, ok bool) {
	if s == "" || s == ":" {
		return 0, true
	}
	n := 0
	for _, c := range []byte(s[1:]) {
		if !isDigit(c) || n > 1<<16 {
			return 0, false
		}
		n = n*10 + int(c-'0')
	}
	return uint16(n), s[0] == ':' && 0 < n && n < 1<<16
}
