package admin

import (
	"context"
	"errors"

	"github.com/cirque-lb/lb/internal/stats"
)

const drainsPath = "/v1/drains"

// Drains is the part of Status that shows the progress of the drains of a node and of its listeners. It is cheap enough to poll.
type Drains struct {
	Node        string          `json:"node"`
	State       string          `json:"state"` // as in Status
	Connections int             `json:"connections"`
	DrainCuts   stats.Cuts      `json:"drain_cuts,omitzero"` // what the node's drain has ended at its deadlines
	Listeners   []ListenerDrain `json:"listeners"`
}

// ListenerDrain is the part of a Listener that shows the progress of its drain.
type ListenerDrain struct {
	Name        string     `json:"name"`
	Bind        string     `json:"bind"`
	Connections float64    `json:"connections"`
	Drain       string     `json:"drain,omitempty"`     // draining | empty | closed, or "" if the listener is not draining
	DrainCuts   stats.Cuts `json:"drain_cuts,omitzero"` // what the drain has ended at its deadlines
}

// Drains returns the progress of the drains of a node and of its listeners.
func (c *Client) Drains(ctx context.Context) (d Drains, err error) {
	err = c.get(ctx, drainsPath, &d)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == CodeNotFound { // a node is often drained before its upgrade
		err = c.get(ctx, statusPath, &d)
	}
	return d, err
}
