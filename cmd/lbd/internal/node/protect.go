package node

import "github.com/cirque-lb/lb/internal/api"

// Without the programs in the kernel, the workers apply the section protect. They receive connections,
// not segments.

// protectProblems reports the setting that has no effect then.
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

// protectNotes reports the settings that act later than usual.
func protectNotes(s *Snapshot) []string {
	if p := s.Config.Protect; s.Fastpath.Loaded || len(s.Config.Listeners) == 0 || len(p.Block) == 0 && p.SYNsPerSecond == 0 {
		return nil
	}
	return []string{"protect: the fast path is off, so the workers reset blocked and excess connections after the TCP handshake"}
}
