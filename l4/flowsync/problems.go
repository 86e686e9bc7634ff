package flowsync

import (
	"fmt"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
)

const omittedText = "the backends of too many services have changed within flow_timeout; " +
	"a node that starts now would reset some older connections"

func excessText(connections int64) string {
	return fmt.Sprintf("%d connections that began after a change of the backends of a service exceed the limit of published flows; "+
		"they are lost if their packets move to another node", connections)
}

// Problems returns the limits that this node exceeds. Any goroutine may call it.
func (s *Syncer) Problems() (all []api.Problem) {
	if s.omitted.Load() {
		all = append(all, api.Problem{Subject: "services", Text: omittedText,
			Do: "reboot or add no node until this ends, flow_timeout after the last change; change fewer pools at a time"})
	}
	if excess := s.excess.Load(); excess > 0 {
		all = append(all, api.Problem{Subject: "services", Text: excessText(excess),
			Do: "drain, reboot or add no node until this ends, flow_timeout after the last change; " +
				"repair each backend that flaps or is down for only one node, because that prolongs it"})
	}
	return all
}

func (s *Syncer) noteOmitted(omitted bool) {
	switch before := s.omitted.Swap(omitted); {
	case omitted && !before:
		s.o.Note(lb.Event{Kind: "rings.exceeded", Subject: s.o.Node, Detail: omittedText + ", so reboot or add none until rings.recovered"})
	case !omitted && before:
		s.o.Note(lb.Event{Kind: "rings.recovered", Subject: s.o.Node})
	}
}

func (s *Syncer) noteExcess(connections int) {
	switch before := s.excess.Swap(int64(connections)); {
	case connections > 0 && before == 0:
		s.o.Note(lb.Event{Kind: "flows.exceeded", Subject: s.o.Node, Detail: excessText(int64(connections))})
	case connections == 0 && before > 0:
		s.o.Note(lb.Event{Kind: "flows.recovered", Subject: s.o.Node})
	}
}
