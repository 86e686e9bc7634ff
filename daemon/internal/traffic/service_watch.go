package traffic

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

const (
	readServicesEvery = 2 * time.Second
	// probeSizesEvery is the shortest pause between rounds of large probes. It grows by as much for each sizeBatch paths.
	probeSizesEvery = 4 * time.Second
	sizeBatch       = 500
	sizesAtOnce     = 16
	// withoutServices is the pause of both loops on a node that has nothing for them to do.
	withoutServices = 10 * time.Second
	// narrowAfter is the number of rounds in a row that must lose their large probes.
	narrowAfter = 3

	kindNarrow = "mtu"
)

// ServiceWatch looks for backends of L4 services that pass their probes, but fail real clients. It only reports them,
// and never changes their health. The zero value is usable, and its methods may be called concurrently.
type ServiceWatch struct {
	mu      sync.Mutex // guards the fields below
	traffic verdict.Services
	losses  map[terms.BackendID]sizeLoss // by steering.PathID
}

// sizeLoss counts the rounds in a row in which a path has lost only its large probes.
type sizeLoss struct{ size, rounds int }

// RunTraffic reads the counters of the services until ctx ends.
func (w *ServiceWatch) RunTraffic(ctx context.Context, read func() []steering.ServiceTraffic) {
	repeat(ctx, func() <-chan time.Time {
		reading := read()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.traffic.Add(time.Now(), reading)
		if len(reading) == 0 {
			return pace.After(withoutServices)
		}
		return time.After(readServicesEvery)
	})
}

// A SizeProbe tests a path as pathprobe.Prober.ProbeSize does.
type SizeProbe func(context.Context, steering.BackendPath) (size int, lost bool, err error)

// RunSizes sends large probes until ctx ends. The keys of the paths are results of steering.PathID.
func (w *ServiceWatch) RunSizes(ctx context.Context, paths func() map[terms.BackendID]steering.BackendPath, probe SizeProbe) {
	repeat(ctx, func() <-chan time.Time {
		all := paths()
		w.probeSizes(ctx, all, probe)
		if len(all) == 0 {
			return pace.After(withoutServices)
		}
		return time.After(probeSizesEvery * time.Duration(1+len(all)/sizeBatch))
	})
}

// repeat calls f until ctx ends, and waits after each call for the channel that f returns.
func repeat(ctx context.Context, f func() <-chan time.Time) {
	for {
		select {
		case <-f():
		case <-ctx.Done():
			return
		}
	}
}

func (w *ServiceWatch) probeSizes(ctx context.Context, paths map[terms.BackendID]steering.BackendPath, probe SizeProbe) {
	losses := map[terms.BackendID]sizeLoss{}
	permits := make(chan struct{}, sizesAtOnce)
	var probes sync.WaitGroup
	for id, path := range paths {
		if ctx.Err() != nil {
			break
		}
		permits <- struct{}{}
		probes.Go(func() {
			defer func() { <-permits }()
			if size, lost, err := probe(ctx, path); lost && err == nil {
				w.mu.Lock()
				defer w.mu.Unlock()
				losses[id] = sizeLoss{size, w.losses[id].rounds + 1}
			}
		})
	}
	probes.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.losses = losses
}

// Stalls returns verdict.Services.Stalls.
func (w *ServiceWatch) Stalls() map[string]map[string]verdict.Stall {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.traffic.Stalls()
}

// AddTo adds the paths that lose large packets to the problems, and separates the SYNs that opened no connection from
// the connections.
func (w *ServiceWatch) AddTo(out *admin.Status) {
	w.mu.Lock()
	defer w.mu.Unlock()
	byPathPool := map[string]*admin.Service{}
	for i := range out.Services {
		v := &out.Services[i]
		byPathPool[steering.PathPool(v.Name)] = v
		for j := range v.Members {
			m := &v.Members[j]
			m.Incomplete = min(m.Connections, w.traffic.Incomplete(v.Name, m.Address))
			m.Connections -= m.Incomplete
			v.Connections -= m.Incomplete
		}
	}
	byName := func(a, b terms.BackendID) int { return strings.Compare(a.String(), b.String()) }
	for _, id := range slices.SortedFunc(maps.Keys(w.losses), byName) {
		if v, loss := byPathPool[id.Pool], w.losses[id]; v != nil && loss.rounds >= narrowAfter {
			out.Problems = append(out.Problems, api.Problem{
				Subject: api.BackendSubject(terms.BackendID{Pool: v.Pool, Address: id.Address}), Kind: kindNarrow,
				Text: fmt.Sprintf("gets small packets of service %s, but none of %d bytes, so uploads stall", v.Name, loss.size),
				Do:   "raise the MTU of the switch ports and links to the backend, or lower the backend's MTU and run lbd agent again",
			})
		}
	}
}
