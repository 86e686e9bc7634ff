package stats

import "net/netip"

// An Offender is a client that has exceeded a rule of protect.ban.
type Offender struct {
	Address netip.Addr `json:"address"`
	Rule    string     `json:"rule"`
}

// MaxOffenders bounds those that a worker reports at once, about twice a second. It reports others after their next offence.
const MaxOffenders = 64
