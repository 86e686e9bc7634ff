//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/readiness"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// runTraffic watches the traffic for signs of a broken node, starting once the first configuration is applied.
func (d *daemon) runTraffic(ctx context.Context) error {
	select {
	case <-d.node.Serving():
		return d.traffic.Run(ctx)
	case <-ctx.Done():
		return nil
	}
}

// idlePoolsEvery is how often the pool counters are summed while the node is idle, that is, while no SYNs arrive.
const idlePoolsEvery = 2 * time.Second

// trafficCounter combines the fast path's SYN counts with the workers' counters.
type trafficCounter struct {
	daemon *daemon

	// The totals at the last reading.
	accepted map[string]float64 // by listener
	pools    map[string]readiness.PoolCounts
	poolsAt  time.Time

	// proxied caches the pools that workers use, because finding them reads every route.
	proxied   map[string]bool
	proxiedIn *config.Config
}

// take returns the counts since its last call, for readiness.NewTraffic. On an idle node it does not query the workers.
func (c *trafficCounter) take(pending bool) (counts readiness.Counts) {
	d, s := c.daemon, c.daemon.node.Snapshot()
	if d.datapath != nil {
		var err error
		counts.Clients, err = d.datapath.TakeHandshakes()
		if err != nil {
			d.log.Debug("count handshakes", "err", err)
		}
	}
	mayWithdraw := s.Clustered && len(s.Servable) > 0
	switch {
	case len(counts.Clients) > 0, counts.Clients != nil && pending:
		now := d.supervisor.Stats()
		c.addAccepted(counts.Clients, now.Samples, d.node.Snapshot())
		if mayWithdraw {
			counts.Pools = c.takePools(now.Backends)
			c.addNATFlows(counts, s)
		}
	case mayWithdraw && time.Since(c.poolsAt) >= idlePoolsEvery:
		counts.Pools = c.takePools(d.supervisor.LastStats().Backends)
	}
	return counts
}

// takePools returns how much each pool's counters have grown. It skips a pool whose counters shrank, which happens when
// a backend is removed.
func (c *trafficCounter) takePools(loads []stats.BackendLoad) map[string]readiness.PoolCounts {
	totals, grown := map[string]readiness.PoolCounts{}, map[string]readiness.PoolCounts{}
	for _, l := range loads {
		t := totals[l.ID.Pool]
		totals[l.ID.Pool] = readiness.PoolCounts{
			Reached: t.Reached + l.Connected + l.Latency.Total(), Unconnected: t.Unconnected + l.Unconnected,
		}
	}
	for pool, t := range totals {
		if b := c.pools[pool]; t != b && t.Reached >= b.Reached && t.Unconnected >= b.Unconnected {
			grown[pool] = readiness.PoolCounts{Reached: t.Reached - b.Reached, Unconnected: t.Unconnected - b.Unconnected}
		}
	}
	c.pools, c.poolsAt = totals, time.Now()
	return grown
}

// addNATFlows counts the completed handshakes of a NAT service as successes for the service's pool. The fast path
// counts handshakes by VIP, so the pool is known only if all NAT services on the VIP use the same pool.
//
// A pool that the workers use too is left out. NAT bypasses the host's firewall, so its successes would hide that the
// workers' connections fail.
func (c *trafficCounter) addNATFlows(counts readiness.Counts, s *node.Snapshot) {
	pools, mixed := map[netip.Addr]string{}, map[netip.Addr]bool{}
	for _, service := range s.Config.Services {
		if vip := service.Bind.Addr().Unmap(); service.IsNAT() {
			mixed[vip] = mixed[vip] || pools[vip] != "" && pools[vip] != service.Pool
			pools[vip] = service.Pool
		}
	}
	if len(pools) > 0 && c.proxiedIn != s.Config {
		c.proxied, c.proxiedIn = s.Config.ProxiedPools(), s.Config
	}
	for vip, pool := range pools {
		if !mixed[vip] && !c.proxied[pool] {
			sum := counts.Pools[pool]
			sum.Reached += counts.Clients[netip.AddrPortFrom(vip, 0)].Completed
			counts.Pools[pool] = sum
		}
	}
}

// addAccepted records in counts how many connections the workers have accepted on each listener.
//
// In two cases, handshakes would wrongly seem to fail, so addAccepted deletes the listener's entry instead. The first
// is a draining listener, which is not expected to accept connections. The second is when no worker responds: the
// kernel still completes handshakes, but nobody reports them.
func (c *trafficCounter) addAccepted(counts map[netip.AddrPort]steering.Handshakes, samples []stats.Sample, s *node.Snapshot) {
	before := c.accepted
	c.accepted = acceptedByListener(samples)
	isPaused := s.Drain.Draining || !hasReadyWorker(s)
	for _, l := range s.Config.Listeners {
		at := netip.AddrPortFrom(l.Bind.Addr().Unmap(), l.Bind.Port())
		accepted, counted := c.accepted[l.Name]
		if _, drains := s.State.Listeners[l.Name]; drains || isPaused || !counted {
			delete(counts, at)
		} else if n := accepted - before[l.Name]; n > 0 {
			counts[at] = counts[at].Plus(steering.Handshakes{Completed: uint64(n)})
		}
	}
}

func acceptedByListener(samples []stats.Sample) map[string]float64 {
	accepted := map[string]float64{}
	for _, s := range samples {
		if s.Name == stats.MetricTCPHandshakes {
			accepted[s.Label("listener")] += s.Value
		}
	}
	return accepted
}
