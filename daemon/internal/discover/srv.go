package discover

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/miekg/dns"
)

// Limits of an SRV name.
const (
	maxTargets = 1000
	lookups    = 8    // concurrent lookups of targets
	maxWeight  = 1000 // largest backend weight; SRV weights go up to 65535
)

// records is the source for the targets of an SRV name (RFC 2782).
type records struct {
	name    string
	servers []netip.AddrPort
	hosts   map[string]*host // keyed by target name
}

func newRecords(d config.Discovery) *records {
	return &records{name: d.SRV, servers: d.Servers, hosts: map[string]*host{}}
}

// target is an SRV record with the addresses of its host.
type target struct {
	*dns.SRV
	addresses []netip.Addr
	good      time.Duration
	err       error
}

// Find looks up the SRV records and their targets' addresses. Targets without an address are skipped. A target whose
// lookup fails keeps its last addresses. Find fails if no lookup yields an address.
func (s *records) Find(ctx context.Context) (Answer, error) {
	r, err := newResolver(s.servers)
	if err != nil {
		return Answer{}, err
	}
	found, err := r.ask(ctx, s.name, dns.TypeSRV)
	if err != nil {
		return Answer{}, fmt.Errorf("look up %s: %w", s.name, err)
	}
	targets := usable(found.records)
	if len(targets) > maxTargets {
		return Answer{}, fmt.Errorf("look up %s: the record has %d targets, but lbd supports at most %d", s.name, len(targets), maxTargets)
	}
	s.locate(ctx, r, targets, found.extra)
	out := Answer{Good: found.good}
	var failed error
	answered := false
	for _, t := range targets {
		before := len(out.Backends)
		t.addTo(&out, targets)
		answered = answered || t.err == nil && len(out.Backends) > before
		if t.err != nil {
			failed = fmt.Errorf("%s: %w", t.Target, t.err)
		}
	}
	if !answered {
		return Answer{}, fmt.Errorf("look up %s: %w", s.name, cmp.Or(failed, errNothing))
	}
	return out, nil
}

// usable returns the records that have a target, sorted with the best priority first.
func usable(found []dns.RR) []*target {
	var all []*target
	for _, rr := range found {
		// The target "." means that the service does not exist.
		if t, ok := rr.(*dns.SRV); ok && t.Target != "." {
			all = append(all, &target{SRV: t})
		}
	}
	slices.SortStableFunc(all, func(a, b *target) int { return cmp.Compare(a.Priority, b.Priority) })
	return all
}

// locate takes the addresses of targets from the additional records, or looks them up.
func (s *records) locate(ctx context.Context, r *resolver, targets []*target, extra []dns.RR) {
	known := s.hosts
	s.hosts = map[string]*host{}
	places := make(chan struct{}, lookups)
	var asking sync.WaitGroup
	asked := map[string][]*target{}
	for _, t := range targets {
		h := cmp.Or(s.hosts[t.Target], known[t.Target], &host{name: t.Target})
		s.hosts[t.Target] = h
		t.addresses, t.good = additionalAddresses(extra, t.Target)
		if t.addresses != nil {
			h.remember(t.addresses)
			continue
		}
		asked[t.Target] = append(asked[t.Target], t) // a host may have several ports
	}
	for name, of := range asked {
		h := s.hosts[name]
		asking.Go(func() {
			places <- struct{}{}
			defer func() { <-places }()
			addresses, good, err := h.find(ctx, r)
			for _, t := range of {
				t.addresses, t.good, t.err = addresses, good, err
			}
		})
	}
	asking.Wait()
}

// additionalAddresses returns the addresses that a response's additional records give for name, and their TTL.
func additionalAddresses(extra []dns.RR, name string) ([]netip.Addr, time.Duration) {
	var all []netip.Addr
	good := latest
	for _, rr := range extra {
		if a, ok := address(rr); ok && strings.EqualFold(rr.Header().Name, name) {
			all, good = append(all, a), min(good, ttl(rr))
		}
	}
	return all, good
}

// addTo adds a target's backends to an answer. The backends are marked as backups unless the target has the best
// priority.
func (t *target) addTo(out *Answer, all []*target) {
	out.Good = min(out.Good, t.good)
	switch {
	case t.err != nil && t.addresses != nil:
		out.skip("target "+t.Target, fmt.Errorf("%w; lbd keeps its last addresses", t.err))
	case t.err != nil:
		out.Good = min(out.Good, backOffTo)
		out.skip("target "+t.Target, t.err)
	}
	for _, a := range t.addresses {
		b, err := backend(a.String(), int(t.Port))
		b.Weight, b.Backup = t.weight(all), t.Priority > all[0].Priority
		out.add("target "+t.Target, b, err)
	}
}

// weight converts the SRV record's weight to a backend weight. A record with weight 0 gets a very small share beside
// others of its priority (RFC 2782). A backend's weight is at least 1, so the weights of those others are raised.
func (t *target) weight(all []*target) int {
	most, hasZero := 0, false
	for _, o := range all {
		most = max(most, int(o.Weight))
		hasZero = hasZero || o.Weight == 0 && o.Priority == t.Priority
	}
	if hasZero && most > 0 {
		return max(int(t.Weight)*maxWeight/most, 1)
	}
	return scaleWeight(int(t.Weight), most)
}

// scaleWeight scales the weight w down to the range of backend weights. `most` is the source's largest weight. All
// weights are divided by the same factor, which is large enough to bring `most` down to maxWeight or less. The result
// is at least 1. For example, 30000 becomes 500 if `most` is 60000.
func scaleWeight(w, most int) int {
	if most > maxWeight {
		w = w * maxWeight / most
	}
	return max(w, 1)
}
