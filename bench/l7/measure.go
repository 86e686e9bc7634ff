package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// cost is the cost per request in one round.
type cost struct {
	total, user time.Duration
	calls       float64 // 0: not counted
	rate        float64 // requests a second
}

// measure runs all rounds and returns the costs by proxy.
func (b *bench) measure(ctx context.Context, r row, p plan) (map[string][]cost, error) {
	present := slices.DeleteFunc(slices.Clone(r.who), func(name string) bool {
		return b.proxies[name] == nil || b.proxies[name].ports[r.on] == 0
	})
	err := driver.Alternate(1, present, func(i int) error { // warms up
		_, err := b.once(ctx, r, b.proxies[present[i]], p.length)
		return err
	})
	if err != nil {
		return nil, err
	}
	results := map[string][]cost{}
	err = driver.Alternate(p.rounds, present, func(i int) error {
		c, err := b.once(ctx, r, b.proxies[present[i]], p.length)
		results[present[i]] = append(results[present[i]], c)
		return err
	})
	if err != nil || !r.counted {
		return results, err
	}
	// Counting slows each system call, so in a timed round it would harm the proxy that makes most.
	return results, driver.Alternate(1, present, func(i int) error {
		at := b.proxies[present[i]]
		counter := b.count(ctx, at.pid)
		n, err := r.load(ctx, b, r.url(at), p.length)
		calls := counter.stop() / float64(n)
		for round := range results[at.name] {
			results[at.name][round].calls = calls
		}
		return err
	})
}

func (r row) url(at *proxy) string { return at.url(r.on) + r.path }

// leastSharedTime keeps the setup of connections a small part of a round that proxies share.
const leastSharedTime = 3 * time.Second

// measureTogether is measure for a row whose proxies share each round. It scales each round to the
// median of the first proxy, so that the result is the median of the ratios within rounds.
func (b *bench) measureTogether(ctx context.Context, r row, p plan) (map[string][]cost, error) {
	results := map[string][]cost{}
	for round := range 1 + p.rounds {
		costs, errs := make([]cost, len(r.who)), make([]error, len(r.who))
		var loads sync.WaitGroup
		for i, name := range r.who {
			at := b.proxies[name]
			loads.Go(func() { costs[i], errs[i] = b.once(ctx, r, at, max(p.length, leastSharedTime)) })
		}
		loads.Wait()
		if err := errors.Join(errs...); err != nil {
			return nil, err
		}
		if round == 0 { // warms up
			continue
		}
		for i, name := range r.who {
			results[name] = append(results[name], costs[i])
		}
	}
	reference := slices.Clone(results[r.who[0]])
	usual := typical(reference).total
	for _, costs := range results {
		for round, c := range costs {
			costs[round].total, costs[round].user = c.total*usual/reference[round].total, c.user*usual/reference[round].total
		}
	}
	return results, nil
}

// once measures one round of a proxy.
func (b *bench) once(ctx context.Context, r row, at *proxy, length time.Duration) (cost, error) {
	if r.served != nil {
		return b.inTheMiddle(ctx, r, at, length)
	}
	before := read(at)
	n, err := r.load(ctx, b, r.url(at), length)
	if err != nil {
		return cost{}, err
	}
	return read(at).since(before, n), nil
}

// A load runs for this long before and after the part that inTheMiddle measures.
const (
	plainLead = 80 * time.Millisecond
	tlsLead   = 300 * time.Millisecond // for up to 64 handshakes
	longLead  = 2 * time.Second        // for the repeat of a round that began too early
	trail     = 20 * time.Millisecond
)

// inTheMiddle is once for a part of the load in which all connections are open and busy.
func (b *bench) inTheMiddle(ctx context.Context, r row, at *proxy, length time.Duration) (cost, error) {
	lead := plainLead
	if r.on == onTLS {
		lead = tlsLead
	}
	c, err := b.afterLead(ctx, r, at, lead, length)
	if errors.Is(err, errNotServing) {
		return b.afterLead(ctx, r, at, longLead, length)
	}
	return c, err
}

var errNotServing = errors.New("no request has reached the origin")

func (b *bench) afterLead(ctx context.Context, r row, at *proxy, lead, length time.Duration) (cost, error) {
	ended := make(chan error, 1)
	go func() {
		_, err := r.load(ctx, b, r.url(at), lead+length+trail)
		ended <- err
	}()
	rig.Sleep(ctx, lead)
	first, errFirst := r.served(b)
	before := read(at)
	rig.Sleep(ctx, length)
	last, errLast := r.served(b)
	after := read(at)
	if err := errors.Join(<-ended, errFirst, errLast); err != nil {
		return cost{}, err
	}
	if last <= first {
		return cost{}, fmt.Errorf("%w in %v; raise -length", errNotServing, length)
	}
	return after.since(before, last-first), nil
}

// A reading is the CPU time of a proxy until some moment.
type reading struct {
	rig.Usage
	at time.Time
}

func read(p *proxy) reading { return reading{cpuOf(p.pid), time.Now()} }

// since returns the cost of the requests between two readings.
func (r reading) since(before reading, requests int) cost {
	return cost{
		total: (r.Total - before.Total) / time.Duration(requests),
		user:  (r.User - before.User) / time.Duration(requests),
		rate:  float64(requests) / r.at.Sub(before.at).Seconds(),
	}
}
