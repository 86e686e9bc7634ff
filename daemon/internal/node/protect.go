package node

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/words"
)

// If the BPF programs are not loaded, the workers enforce the protect section instead. The workers see only whole
// connections, not individual segments.

// protectProblems reports that protect.packets_per_second has no effect on TCP without the fast path.
func protectProblems(s *Snapshot) []api.Problem {
	if s.Fastpath.Loaded || len(s.Config.Listeners) == 0 || s.Config.Protect.PacketsPerSecond == 0 {
		return nil
	}
	return []api.Problem{{
		Subject: "protect",
		Text:    "packets_per_second does not limit TCP, because the fast path is off: " + s.Fastpath.Reason,
		Do:      "run lbd as root with fastpath.mode auto, or remove protect.packets_per_second",
	}}
}

// protectNotes returns the status notes about the protect section. They tell the operator:
//   - if the section in the configuration file is ignored, or applies only to this node
//   - how many networks are blocked or banned
//   - if the fast path is off, so that clients are rejected only after the TCP handshake
func protectNotes(s *Snapshot) (notes []string) {
	switch r := s.running; {
	case r.owner != datadir.OwnedShared || !r.fileProtects:
	case r.sharedProtects:
		notes = append(notes, "protect in "+s.File+" is ignored, because the shared configuration has its own")
	case s.Clustered:
		notes = append(notes, "protect in "+s.File+
			" applies only to this node; add it to the shared configuration with `lbctl config apply`")
	}
	p := s.Config.Protect
	if blocks, _ := p.Blocks(); len(p.Block) > 0 {
		notes = append(notes, "protect.block drops the packets of "+words.Plural(len(blocks)+len(s.running.blocked.List), "network"))
	}
	if bans := len(s.banned.active); bans > 0 {
		notes = append(notes, "bans drop the packets of "+words.Plural(bans, "network")+": lbctl ban list")
	}
	if s.Fastpath.Loaded || len(s.Config.Listeners) == 0 || len(p.Block)+len(s.banned.active) == 0 && p.SYNsPerSecond == 0 {
		return notes
	}
	return append(notes, "protect: the fast path is off, so the workers reset blocked and excess connections after the TCP handshake")
}

// Bans returns the bans of the cluster, by network.
func (s *Snapshot) Bans() []api.Ban { return append([]api.Ban{}, s.banned.all...) }

// BanOf returns the longest-lasting active ban that covers client.
func (s *Snapshot) BanOf(client netip.Addr) (longest api.Ban, banned bool) {
	client = client.Unmap()
	for _, b := range s.banned.all {
		if b.Inactive == "" && b.Network.Contains(client) && b.Until.After(longest.Until) {
			longest, banned = b, true
		}
	}
	return longest, banned && longestMatch(s.running.allowed, client).Bits() < 0
}

// WhyBlocked names the ban or the protect.block entry that drops packets from source, or returns "".
func (s *Snapshot) WhyBlocked(source netip.Addr) string {
	var why []string
	if b, banned := s.BanOf(source); banned {
		why = append(why,
			strings.TrimSuffix(fmt.Sprintf("%s is banned until %s by %s: %s", b.Network, formatTime(b.Until), b.By, b.Reason), ": "))
	}
	p, source := s.Config.Protect, source.Unmap()
	blocks, files := p.Blocks()
	allowed := longestMatch(s.running.allowed, source)
	if blocked := longestMatch(blocks, source); blocked.Bits() > allowed.Bits() {
		why = append(why, fmt.Sprint("protect blocks ", blocked))
	} else if listed, ok := s.running.blocked.Overlapping(netip.PrefixFrom(source, source.BitLen())); ok && !allowed.IsValid() {
		why = append(why, fmt.Sprintf("protect blocks %s, from %s", listed, strings.Join(files, " or ")))
	}
	return strings.Join(why, "; ")
}

// longestMatch returns the longest prefix that contains a. If there is none, the result's Bits is -1.
func longestMatch(all []netip.Prefix, a netip.Addr) (longest netip.Prefix) {
	for _, p := range all {
		if p.Contains(a) && p.Bits() > longest.Bits() {
			longest = p
		}
	}
	return longest
}
