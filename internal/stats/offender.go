package stats

import "net/netip"

// An Offender is a client that has exceeded a rule of protect.ban.
type Offender struct {
	Address netip.Addr `json:"address"`
	Rule    string     `json:"rule"`
}

// MaxOffenders bounds those that a worker reports at once, about twice a second. It reports others after their next offence.
const MaxOffenders = 64

// SourceOf returns the addresses that count as one client: an IPv4 address, or an IPv6 /64.
func SourceOf(a netip.Addr) netip.Prefix {
	a = a.Unmap()
	p, _ := a.Prefix(min(a.BitLen(), 64)) // invalid if a is
	return p
}
