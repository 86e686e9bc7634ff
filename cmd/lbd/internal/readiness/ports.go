package readiness

import (
	"context"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/health"
	"github.com/cirque-lb/lb/internal/stats"
)

// Routes and next hops do not show a firewall that blocks the port of the backends. In a pool without a check, or with one
// at another port or address, only the requests show it. So the node connects to the backends of such a pool when its requests
// fail or stall, or when a peer reports that, and repeats this until one accepts.
const (
	connectTimeout = time.Second
	connectEvery   = time.Second     // while no backend accepts
	connectPause   = 2 * time.Second // after a success, in which failed requests cause no probe
	portSettle     = connectEvery + connectTimeout + time.Second

	// loadShare is the inverse of the share of the time that reading the loads may take, in large configurations.
	loadShare = 20
)

// portProber probes the ports of pools that no check covers. All methods may be called concurrently.
type portProber struct {
	connect func(ctx context.Context, from netip.Addr, address string) error
	wake    func() // makes the controller call measure
	work    sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	pools   map[string]*portState
	running int
}

// portState is the state of a pool that has needed a probe.
type portState struct {
	due, running bool
	began        time.Time // of the last finished probe
	failed       bool
}

// traffic has the counters of a pool.
type traffic struct{ requests, responses, failures uint64 }

func newPortProber(wake func()) *portProber {
	return &portProber{connect: connect, wake: wake, pools: map[string]*portState{}}
}

// watch requests probes for pools whose requests fail or stall, until ctx ends. It reads no loads while no pool needs that.
func (p *portProber) watch(ctx context.Context, loads func() []stats.BackendLoad, needed func() bool) {
	var before map[string]traffic
	for pause := measureEvery; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if !needed() {
			before, pause = nil, connectPause
			continue
		}
		began := time.Now()
		now := trafficOf(loads())
		for pool, t := range now {
			// A pool without any response may serve TCP listeners, so its requests cause only the first probe.
			if b := before[pool]; before != nil && t.suffers(b) {
				p.suspect(pool, began, t.responses == 0 && t.failures == b.failures)
			}
		}
		before, pause = now, max(measureEvery, loadShare*time.Since(began))
	}
}

func trafficOf(loads []stats.BackendLoad) map[string]traffic {
	all := map[string]traffic{}
	for _, l := range loads {
		t := all[l.ID.Pool]
		t.requests, t.failures = t.requests+l.Requests, t.failures+l.Failures
		if l.Latency != nil {
			for _, n := range l.Latency.Counts {
				t.responses += n
			}
		}
		all[l.ID.Pool] = t
	}
	return all
}

// suffers reports whether attempts have failed since an earlier reading, or the pool has got requests and sent no response.
// Requests whose packets are dropped fail only at their timeout.
func (t traffic) suffers(before traffic) bool {
	return t.failures > before.failures || t.requests > before.requests && t.responses == before.responses
}

// suspect requests a probe, unless the pool is probed already or has just passed, or has ever passed and once is set.
func (p *portProber) suspect(pool string, now time.Time, once bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.state(pool); !s.running && !s.failed && now.Sub(s.began) >= connectPause && (!once || s.began.IsZero()) {
		s.due = true
		p.wake()
	}
}

// recheck requests a probe that begins after this call.
func (p *portProber) recheck(pool string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state(pool).due = true
	p.wake()
}

func (p *portProber) state(pool string) *portState {
	if p.pools[pool] == nil {
		p.pools[pool] = &portState{}
	}
	return p.pools[pool]
}

// measure starts the probes that are due, at most poolsAtOnce, and adds the last result of each pool of portTargets.
func (p *portProber) measure(ctx context.Context, pools []*config.Pool, results map[Check]result) {
	p.mu.Lock()
	defer p.mu.Unlock()
	unchecked := map[string]*config.Pool{}
	for _, pool := range pools {
		unchecked[pool.Name], results[portCheckOf(pool)] = pool, result{}
	}
	for name, s := range p.pools { // in random order, so that dead pools do not take all turns
		if unchecked[name] == nil {
			delete(p.pools, name)
			continue
		}
		if !s.running && p.running < poolsAtOnce && (s.due || s.failed && time.Since(s.began) >= connectEvery) {
			p.start(ctx, unchecked[name], s)
		}
		r := result{passed: s.began, settle: portSettle}
		if s.failed {
			r = result{failed: true, stale: s.began}
		}
		results[portCheckOf(unchecked[name])] = r
	}
}

func needsPortProbe(p *config.Pool) bool {
	return slices.ContainsFunc(p.Backends, func(b *config.Backend) bool { return !checksTrafficPort(p, b) })
}

// checksTrafficPort reports whether the check of a backend connects to the same address and port as its requests.
func checksTrafficPort(p *config.Pool, b *config.Backend) bool {
	if p.Check == nil {
		return false
	}
	c := p.Check.For(b)
	if c.Port == 0 && !c.Address.IsValid() {
		return true
	}
	at, err := netip.ParseAddrPort(b.Address)
	return err == nil && (c.Port == 0 || c.Port == int(at.Port())) && (!c.Address.IsValid() || c.Address == at.Addr())
}

// portTargets returns the pools that may need probes. Those with a check have only the backends that get requests now, because
// an idle one must not hide a blocked port.
func portTargets(pools []*config.Pool, h Health) (targets []*config.Pool) {
	for _, p := range pools {
		if !needsPortProbe(p) {
			continue
		}
		if p.Check != nil {
			rest := *p
			rest.Backends = slices.DeleteFunc(serving(p, h), func(b *config.Backend) bool { return checksTrafficPort(p, b) })
			p = &rest
		}
		if len(p.Backends) > 0 {
			targets = append(targets, p)
		}
	}
	return targets
}

// usable returns the backends of a pool that are up, or all if it has no check.
func usable(p *config.Pool, h Health) []*config.Backend {
	up := map[string]bool{}
	for _, id := range h.Up(p.Name) {
		up[id.Address] = true
	}
	return slices.DeleteFunc(slices.Clone(p.Backends), func(b *config.Backend) bool { return p.Check != nil && !up[b.Address] })
}

// serving returns the backends of a pool that get requests.
func serving(p *config.Pool, h Health) []*config.Backend {
	all := usable(p, h)
	if slices.ContainsFunc(all, func(b *config.Backend) bool { return !b.Backup }) {
		all = slices.DeleteFunc(all, func(b *config.Backend) bool { return b.Backup })
	}
	if p.OneAtATime() {
		return all[:min(1, len(all))]
	}
	return all
}

// portCheckOf names the probe of a pool. With a check, the name identifies the sample: during a failover, a node that uses the
// new backend already must not confirm the fault of one that still probes the dead one.
func portCheckOf(p *config.Pool) Check {
	if p.Check == nil {
		return portCheck + Check(p.Name)
	}
	digest := fnv.New32a()
	for _, b := range sample(p, probedBackends) {
		_, _ = fmt.Fprintln(digest, b.Address) // cannot fail
	}
	return portCheck + Check(fmt.Sprintf("%s %x", p.Name, digest.Sum32()))
}

func (p *portProber) start(ctx context.Context, pool *config.Pool, s *portState) {
	s.due, s.running = false, true
	p.running++
	began := time.Now()
	p.work.Go(func() {
		accepted := p.anyAccepts(ctx, pool)
		p.mu.Lock()
		s.running, s.began, s.failed = false, began, !accepted
		p.running--
		p.mu.Unlock()
		p.wake()
	})
}

// anyAccepts reports whether a backend of the sample that all nodes take accepts a connection.
func (p *portProber) anyAccepts(ctx context.Context, pool *config.Pool) bool {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	backends := sample(pool, probedBackends)
	results := make(chan error, len(backends))
	for _, b := range backends {
		p.work.Go(func() { results <- p.connect(ctx, pool.Bind, b.Address) })
	}
	for range backends {
		if <-results == nil {
			return true
		}
	}
	return false
}

func connect(ctx context.Context, from netip.Addr, address string) error {
	var d net.Dialer
	if path, isUnix := strings.CutPrefix(address, "unix:"); isUnix {
		return closed(d.DialContext(ctx, "unix", path))
	}
	if from.IsValid() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	}
	d.Control = health.HalfOpen
	return closed(d.DialContext(ctx, "tcp", address))
}

func closed(c net.Conn, err error) error {
	if err != nil {
		return err
	}
	return c.Close()
}
