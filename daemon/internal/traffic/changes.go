package traffic

import (
	"context"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// RecordChanges passes each change of the configuration to the timeline, until the context ends. The node must be serving.
// replaced is the previous supervisor's configuration if this one has started with another, and otherwise nil.
func (r *Timeline) RecordChanges(ctx context.Context, n *node.Node, replaced *config.Config) {
	before := n.Snapshot().Config
	events, more := n.Events(0)
	select {
	case <-ctx.Done():
		return
	case <-r.begun: // Run records edits under the old labels, so it must precede a rename
	}
	r.configured(replaced, before)
	for after := uint64(0); ; {
		if len(events) > 0 {
			after = events[len(events)-1].Seq
		}
		select {
		case <-ctx.Done():
			return
		case <-more:
		}
		events, more = n.Events(after)
		text := lastChange(events)
		// Call n.Turn to wait for one iteration of the node's loop, so that the snapshot below includes the change.
		if text == "" || n.Turn() != nil {
			continue
		}
		now := n.Snapshot().Config
		r.changed(text, verdict.EditedRoutes(before, now))
		if !slices.Equal(before.Routes, now.Routes) || !hasSameListeners(before, now) {
			r.configured(before, now)
		}
		before = now
	}
}

func hasSameListeners(a, b *config.Config) bool {
	return slices.EqualFunc(a.Listeners, b.Listeners, func(x, y *config.Listener) bool { return x.Name == y.Name })
}

// lastChange describes the last change among some events, or returns "".
func lastChange(events []terms.Event) string {
	for _, e := range slices.Backward(events) {
		at := " at " + e.Time.UTC().Format(time.TimeOnly) + " UTC"
		switch e.Kind {
		case "config.applied", "config.replicated", "config.reverted":
			return "generation " + e.Subject + at + ", " + e.Detail
		case "files.renewed":
			return "the change of " + e.Subject + at
		}
	}
	return ""
}
