package handler

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// Profile records a profile in a worker.
func (c adminHandler) Profile(ctx context.Context, r api.ProfileRequest) (api.Profile, error) {
	if !slices.Contains(api.ProfileKinds, r.Kind) || r.Seconds < 0 || r.Seconds > api.MaxProfileSeconds {
		return api.Profile{}, &admin.Error{Status: 400, Code: admin.CodeRequest,
			Detail: fmt.Sprintf("a profile is one of %s, and takes 1 to %d seconds",
				strings.Join(api.ProfileKinds, ", "), api.MaxProfileSeconds)}
	}
	workers := c.parts.Workers.Workers()
	at := slices.IndexFunc(workers, func(w api.Worker) bool { return w.PID != 0 && (r.Worker == "" || w.Name == r.Worker) })
	if at < 0 {
		return api.Profile{}, &admin.Error{
			Status: 404, Code: admin.CodeNotFound, Detail: "no such worker is running", Hint: "`lbctl worker list` shows the workers",
		}
	}
	r.Worker, r.Seconds = workers[at].Name, cmp.Or(r.Seconds, api.DefaultProfileSeconds)
	data, err := c.parts.Workers.Profile(ctx, r)
	if err != nil {
		return api.Profile{}, apiError(&node.Error{Kind: node.Busy, Text: fmt.Sprintf("worker %s: %v", r.Worker, err)})
	}
	return api.Profile{Worker: r.Worker, Data: data}, nil
}
