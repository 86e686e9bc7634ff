package node

import (
	"github.com/cirque-lb/lb/cmd/lbd/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
)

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

// protectNotes reports a section that is not shared, and the settings that act later than usual.
func protectNotes(s *Snapshot) (notes []string) {
	switch r := s.running; {
	case r.owner != datadir.OwnedDocument || !r.fileProtects:
	case r.sharedProtects:
		notes = append(notes, "protect in "+s.File+" is ignored, because the shared configuration has its own")
	case s.Clustered:
		notes = append(notes, "protect in "+s.File+" applies only to this node; add it to the shared configuration with `lbctl config apply`")
	}
	if p := s.Config.Protect; s.Fastpath.Loaded || len(s.Config.Listeners) == 0 || len(p.Block) == 0 && p.SYNsPerSecond == 0 {
		return notes
	}
	return append(notes, "protect: the fast path is off, so the workers reset blocked and excess connections after the TCP handshake")
}
