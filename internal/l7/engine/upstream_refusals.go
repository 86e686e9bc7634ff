package engine

import (
	"maps"
	"slices"
	"sync"

	"github.com/cirque-lb/lb/internal/terms"
)

// Refusals collects the backends that have a health check and have refused a connection, so that the supervisor can
// make them pass the check again. An application that restarts often listens before it is ready, so the next accepted
// connection proves little. Reachability keeps requests away until the supervisor has reacted.
type Refusals struct {
	// Noted receives a value when Take has a new backend to return.
	Noted chan struct{}

	mu       sync.Mutex // guards backends
	backends map[terms.BackendID]bool
}

// maxRefusals bounds the backends that wait for Take. The regular probes find any others.
const maxRefusals = 256

func (r *Refusals) note(id terms.BackendID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.backends[id] || len(r.backends) == maxRefusals {
		return
	}
	if r.backends == nil {
		r.backends = map[terms.BackendID]bool{}
	}
	r.backends[id] = true
	select {
	case r.Noted <- struct{}{}:
	default:
	}
}

// Take returns the backends that have refused a connection since the last call.
func (r *Refusals) Take() []terms.BackendID {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer clear(r.backends)
	return slices.Collect(maps.Keys(r.backends))
}
