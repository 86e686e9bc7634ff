package handler

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// conflictMemory is how long a clash of names stays in the status. While it lasts, gossip reports it again with each
// exchange of the full state, which takes place every 10 s.
const conflictMemory = 30 * time.Second

// cloneProblems returns a problem for each name that two hosts have recently claimed, as after the cloning of a machine.
func cloneProblems(events []terms.Event, now time.Time) (all []api.Problem) {
	seen := map[string]bool{}
	for _, e := range slices.Backward(events) {
		if e.Kind != "member.conflict" || now.Sub(e.Time) > conflictMemory || seen[e.Subject] {
			continue
		}
		seen[e.Subject] = true
		all = append(all, api.Problem{Subject: api.AboutNode.Named(e.Subject), Kind: "clone", Text: "is the name of two hosts: " + e.Detail,
			Do: "stop lbd on the newer host, and give it its own node.name; if it is a clone, also empty its data_dir"})
	}
	return all
}

// standbyNotes returns a note if only one node of a cluster serves. Stopping the other is no fault, but leaves no redundancy.
func standbyNotes(s *admin.Status) []string {
	if name := s.OnlyServing(); name != "" {
		return []string{"only " + name + " serves, so no standby is left"}
	}
	return nil
}
