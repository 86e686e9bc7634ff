package readiness

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

const (
	poolProbeEvery   = time.Second
	poolProbeTimeout = 1200 * time.Millisecond // covers one retransmission of the SYN
	probedBackends   = 3                       // per pool
)

// The outcomes of a probe, as numbers of faults. A refusal shows that the way to the backend works, which is all that a
// probe can learn about a backend for UDP.
const probeConnected, probeRefused, probeLost = 0, 1, 2

// poolProbes connects to the pools that have no health check, while the node has rivals. Without that, a node that has no
// clients would not know that it has lost its backends. The results affect only Faults.Score.
type poolProbes struct {
	running sync.WaitGroup
	result  chan int // receives the result of the running round; nil if there is none
	started time.Time
	last    int
}

// faults returns the result of the last round, and starts the next one if it is due. It does not block.
func (p *poolProbes) faults(ctx context.Context, v View, now time.Time) int {
	select {
	case p.last = <-p.result:
		p.result = nil
	default:
	}
	if len(v.Rivals) == 0 {
		p.last = 0
	} else if p.result == nil && now.Sub(p.started) >= poolProbeEvery {
		result := make(chan int, 1)
		p.result, p.started = result, now
		p.running.Go(func() { result <- probePools(ctx, v.Config.Pools) })
	}
	return p.last
}

// probePools adds up the best outcome of each pool without a check. It probes only the first poolsAtOnce of them, so that
// rivals compare the same ones.
func probePools(ctx context.Context, pools []*config.Pool) (faults int) {
	pools = slices.DeleteFunc(slices.Clone(pools), func(p *config.Pool) bool { return p.Check != nil || len(p.Backends) == 0 })
	outcomes := make([][]int, min(len(pools), poolsAtOnce))
	var probes sync.WaitGroup
	for i, p := range pools[:len(outcomes)] {
		outcomes[i] = make([]int, min(len(p.Backends), probedBackends))
		for k := range outcomes[i] {
			b := p.Backends[k*len(p.Backends)/len(outcomes[i])]
			probes.Go(func() { outcomes[i][k] = probeBackend(ctx, b.Address, p.Bind) })
		}
	}
	probes.Wait()
	for _, pool := range outcomes {
		faults += slices.Min(pool)
	}
	return faults
}

func probeBackend(ctx context.Context, address string, from netip.Addr) int {
	if _, err := netip.ParseAddrPort(address); err != nil {
		return probeConnected // a Unix socket needs no network
	}
	d := net.Dialer{Timeout: poolProbeTimeout}
	if from.IsValid() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	}
	conn, err := d.DialContext(ctx, "tcp", address)
	switch {
	case err == nil:
		conn.Close()
		return probeConnected
	case errors.Is(err, syscall.ECONNREFUSED):
		return probeRefused
	}
	return probeLost
}
