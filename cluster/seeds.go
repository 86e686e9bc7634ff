package cluster

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

const (
	dialsAtOnce   = 8
	maxDialDelay  = 2 * time.Second       // longest pause between dials of a target; bounds the time to heal a partition
	spreadPerNode = 75 * time.Millisecond // see seeds.spread
	maxSpread     = 5 * time.Second
	maxTargets    = 256
	resolveTime   = 2 * time.Second
)

// seeds is the dialler for missing nodes: the configured seed addresses and the dead members. It keeps dialling each
// one until that node is in the cluster. memberlist forgets dead members after a while, so without these dials a long
// partition would never heal.
type seeds struct {
	cluster *Cluster
	join    []string
	base    time.Duration

	// Only the run method uses the fields below.
	targets map[string]*target
	spread  time.Duration // in a large cluster, nodes spread their dials of a target over this period

	dials, failed atomic.Uint64
}

// target is an address to dial, with its back-off.
type target struct {
	due      time.Time
	delay    time.Duration
	failures int // consecutive failed dials; accessed only by the dial in progress
}

func newSeeds(c *Cluster, join []string, base time.Duration) *seeds {
	return &seeds{cluster: c, join: join, base: base, targets: map[string]*target{}}
}

// run first dials all seeds once, to find out whether there are existing epochs to learn. It then keeps dialling
// missing members.
func (s *seeds) run(ctx context.Context) {
	for first := true; ctx.Err() == nil; first = false {
		s.dialDue(ctx, first)
		if first && ctx.Err() == nil {
			s.cluster.reportUnmet()
			// Count this node as synced even if no seed has responded. In that case it is either the first node of the
			// cluster, or cut off from the others.
			s.cluster.setSynced()
		}
		select {
		case <-ctx.Done():
		case <-time.After(s.base / 2):
		}
	}
}

// dialDue dials the targets that are due, with a bound on concurrent dials.
func (s *seeds) dialDue(ctx context.Context, first bool) {
	var dials sync.WaitGroup
	slots := make(chan struct{}, dialsAtOnce)
	missing := s.missing(first)
	now := time.Now()
	for _, address := range missing {
		t := s.targets[address]
		if t.due.After(now) {
			continue
		}
		t.delay = max(min(max(2*t.delay, s.base), maxDialDelay), s.spread)
		t.due = now.Add(t.delay*4/5 + rand.N(t.delay*2/5))
		slots <- struct{}{}
		dials.Go(func() {
			defer func() { <-slots }()
			s.dial(ctx, address, t)
		})
	}
	dials.Wait()
}

// missing returns the addresses of the targets that are not in the cluster. It also resets the back-off of all other
// targets.
func (s *seeds) missing(first bool) (addresses []string) {
	alive, dead := s.cluster.reach()
	s.spread = 0
	if first {
		// Startup waits for the first round of dials, and one reply is enough, so try only a few dead members.
		dead = dead[:min(len(dead), dialsAtOnce)]
	} else if len(alive) > promptMembers {
		s.spread = min(time.Duration(len(alive))*spreadPerNode, maxSpread)
	}
	wanted := map[string]bool{}
	for _, a := range append(slices.Clone(s.join), dead...) {
		if !alive[a] && len(wanted) < maxTargets {
			wanted[a] = true
		}
	}
	for a := range s.targets {
		if !wanted[a] {
			delete(s.targets, a)
		}
	}
	for a := range wanted {
		if s.targets[a] == nil {
			s.targets[a] = &target{due: time.Now().Add(rand.N(s.spread + 1))}
		}
		addresses = append(addresses, a)
	}
	return addresses
}

// dial resolves a target, and exchanges the full state with each address that is not part
// of the cluster.
func (s *seeds) dial(ctx context.Context, address string, t *target) {
	for _, a := range resolve(ctx, address) {
		if alive, _ := s.cluster.reach(); alive[a] {
			continue
		}
		s.dials.Add(1)
		if err := s.cluster.gossip.join(a); err != nil {
			s.failed.Add(1)
			t.failures++
			s.cluster.eventSometimes(uint64(t.failures), "seed.unreachable", address, err.Error())
			continue
		}
		t.failures = 0
		s.cluster.setSynced()
	}
}

// resolve returns the addresses of host:port. An IP address needs no lookup.
func resolve(ctx context.Context, address string) []string {
	if _, err := netip.ParseAddrPort(address); err == nil {
		return []string{address}
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return []string{address} // the dial reports the error
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	found, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return []string{address}
	}
	for i := range found {
		found[i] = net.JoinHostPort(found[i], port)
	}
	return found[:min(len(found), 16)]
}

// reach returns two sets of gossip addresses. alive holds the live members, including this node. dead lists the members
// that memberlist has lost or has not met yet.
func (c *Cluster) reach() (alive map[string]bool, dead []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	alive = map[string]bool{c.gossip.address.String(): true}
	for _, p := range c.view.peers {
		if p.reported == api.PeerAlive && !p.recalled {
			alive[p.gossip.String()] = true
		} else if p.reported != api.PeerLeft {
			dead = append(dead, p.gossip.String())
		}
	}
	for name, p := range c.identity.pins {
		if _, met := c.view.peers[name]; !met && p.Member && p.Gossip.IsValid() && time.Since(p.Missed) < missedFor {
			dead = append(dead, p.Gossip.String())
		}
	}
	return alive, dead
}
