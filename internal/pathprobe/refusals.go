package pathprobe

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// A probe recognises a closed UDP port by the backend's "port unreachable" error. But a Linux backend sends at most one
// such error per second to each node (icmp_ratelimit). If several closed ports were probed at once, some would look
// open. So they are probed in turn, and each port keeps its last result until its next probe.
const (
	refusalSpacing = 1500 * time.Millisecond // with n closed ports, each is probed every n*refusalSpacing
	refusalMemory  = time.Hour               // how long to remember a port that is no longer probed
)

// refusals records the closed UDP ports of each backend. The zero value is usable, and methods may be called
// concurrently.
type refusals struct {
	mu    sync.Mutex // guards the fields below
	at    map[netip.Addr]map[steering.BackendPath]time.Time
	swept time.Time
}

// holds reports whether to skip this path's probe for now. When several ports on one host are known to be closed, they
// take turns to be probed, and a port is skipped until its turn comes.
func (r *refusals) holds(path steering.BackendPath, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	closed := r.at[path.Backend.Addr()]
	return len(closed) > 1 && now.Sub(closed[path]) < time.Duration(len(closed))*refusalSpacing
}

func (r *refusals) record(path steering.BackendPath, refused bool, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	host := path.Backend.Addr()
	if !refused {
		delete(r.at[host], path)
		return
	}
	if now.Sub(r.swept) > refusalMemory {
		r.sweep(now)
	}
	if r.at[host] == nil {
		r.at[host] = map[steering.BackendPath]time.Time{}
	}
	r.at[host][path] = now
}

func (r *refusals) sweep(now time.Time) {
	kept := map[netip.Addr]map[steering.BackendPath]time.Time{}
	for host, closed := range r.at {
		maps.DeleteFunc(closed, func(_ steering.BackendPath, at time.Time) bool { return now.Sub(at) > refusalMemory })
		if len(closed) > 0 {
			kept[host] = closed
		}
	}
	r.at, r.swept = kept, now
}
