package supervisor

import (
	"context"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
)

// profileTimeout limits how long a worker may take to send a profile after recording it.
const profileTimeout = 20 * time.Second

// Profile returns a profile of the worker that the request names. The supervisor does not parse the profile.
func (sv *Supervisor) Profile(ctx context.Context, r api.ProfileRequest) (data []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(r.Seconds)*time.Second+profileTimeout)
	defer cancel()
	for _, w := range sv.connected() {
		if w.name() == r.Worker {
			_, err = w.conn.Call(ctx, control.OpProfile, r, nil, &data)
			return data, err
		}
	}
	return nil, ErrNoWorker
}
