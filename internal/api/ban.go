package api

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Bounds of a ban.
const (
	MaxBanTime   = 30 * 24 * time.Hour
	MaxBanReason = 100 // bytes
)

// A Ban keeps the clients of a network away from all listeners and services for some time.
type Ban struct {
	Network netip.Prefix `json:"network"`
	Until   time.Time    `json:"until"`
	Reason  string       `json:"reason,omitempty"`
	By      string       `json:"by"` // the user or rule that added the ban, and on which node
	// Rule names the protect.ban rule that created the ban. It is empty if an operator added the ban.
	Rule string `json:"rule,omitempty"`
	// Inactive is empty if this node enforces the ban. Otherwise it gives the reason: the ban is a dry run, this node
	// lacks the rule that created it, or the ban would cover addresses that are exempt from bans.
	Inactive string `json:"inactive,omitempty"`
}

// BanCommand adds or removes the ban of a network.
type BanCommand struct {
	Network string `json:"network"`          // an address, or a network such as 203.0.113.0/24
	For     string `json:"for,omitempty"`    // such as 1h; required unless Remove is set
	Reason  string `json:"reason,omitempty"` // for other operators
	Remove  bool   `json:"remove,omitempty"`
}

// BanResult is the result of a BanCommand.
type BanResult struct {
	Network netip.Prefix   `json:"network"`
	Until   time.Time      `json:"until,omitzero"`   // zero after a removal
	Except  []netip.Prefix `json:"except,omitempty"` // the protect.allow networks that lie inside Network
	Notes   []string       `json:"notes,omitempty"`  // after a removal: what else blocks the network
	Nodes   []NodeResult   `json:"nodes"`            // each state is BanDone, BanFailed or BanUnreachable
}

// States of a node in a BanResult.
const (
	BanDone        = "done"
	BanFailed      = "failed"
	BanUnreachable = "unreachable"
)

// ParseNetwork reads an address or a network.
func ParseNetwork(text string) (netip.Prefix, error) {
	network, err := netip.ParsePrefix(text)
	if a, notAddress := netip.ParseAddr(text); notAddress == nil && a.Zone() == "" {
		network, err = netip.PrefixFrom(a, a.BitLen()), nil
	}
	switch {
	case err != nil:
		return network, fmt.Errorf("%q is not an address or a network such as 203.0.113.0/24", text)
	case network != network.Masked():
		return network, fmt.Errorf("%s has host bits set; write %s", network, network.Masked())
	case network.Addr().Is4In6():
		network = netip.PrefixFrom(network.Addr().Unmap(), network.Bits()-96)
	}
	return network, nil
}

// Parse returns the network and the duration, which is 0 for a removal.
func (c BanCommand) Parse() (network netip.Prefix, lasts time.Duration, err error) {
	if network, err = ParseNetwork(c.Network); err != nil || c.Remove {
		return network, 0, err
	}
	lasts, err = time.ParseDuration(c.For)
	switch {
	case err != nil:
		return network, 0, fmt.Errorf("%q is not a duration such as 90s, 15m or 24h", c.For)
	case lasts < time.Second || lasts > MaxBanTime:
		return network, 0, fmt.Errorf("a ban lasts from 1s to %.0fh, not %s; use protect.block for a permanent ban",
			MaxBanTime.Hours(), c.For)
	case len(c.Reason) > MaxBanReason || !utf8.ValidString(c.Reason) || strings.ContainsFunc(c.Reason, unicode.IsControl):
		return network, 0, fmt.Errorf("the reason must be one line of at most %d bytes", MaxBanReason)
	}
	return network, lasts, nil
}
