package filter

import (
	"math"
	"net/netip"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/config/placeholder"
	"github.com/cirque-lb/lb/l7"
)

// Limit the rate and the number of concurrent requests. Requests above it get a 429.
type rateLimitSettings struct {
	// Average number of requests per second. Default: no limit.
	PerSecond *float64 `yaml:"per_second"`
	// Number of requests that can arrive at once within the rate. Default: the requests
	// of one second.
	Burst int `yaml:"burst"`
	// Maximum number of concurrent requests. Default: no limit.
	InFlight int `yaml:"in_flight" range:"1..1000000"`
	// Requests that share a limit. `client`: those of an IPv4 address or IPv6 /64.
	// `header:NAME`: those with the same value of a header. `route`: all of the route. A text with placeholders, such as
	// `{query.key|client}`: those for which it is the same.
	// Spaces, separators and the scheme of credentials do not count in a value. A request that repeats
	// the header with another value gets a 400.
	By string `yaml:"by" default:"client"`
	// Nodes that count together. `node`: each node has the limit. `cluster`: all nodes
	// together. The node that owns a key counts its requests. If it does not answer, each
	// node applies its share of the limit: after 5 ms to one request of a key, and after 200 ms more to all.
	// The nodes connect to the port of `cluster.bind` plus one.
	Over string `yaml:"over" default:"node" one:"node|cluster"`
}

// rateLimit responds with 429 above a rate, or above a number of concurrent requests:
//
//	rate_limit: { per_second: 50, burst: 100, in_flight: 20, by: client }
//
// All workers of a node share the counts, also during an upgrade, and with over: cluster those of
// all nodes. They start again when these settings or the match of the route change.
func rateLimit(n config.Node) (l7.Filter, error) {
	var c rateLimitSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	count := new(l7.Counts) // until Share
	key, err := limitKey(n, count, c.By)
	if err != nil {
		return l7.Filter{}, err
	}
	rate := limiter{counts: count}
	switch {
	case c.PerSecond == nil && c.InFlight == 0:
		return l7.Filter{}, n.Errorf("rate_limit needs per_second, in_flight or both")
	case c.PerSecond == nil && c.Burst != 0:
		return l7.Filter{}, n.Key("burst").Errorf("burst is for per_second")
	case c.PerSecond != nil:
		if err := rate.configure(n, *c.PerSecond, c.Burst); err != nil {
			return l7.Filter{}, err
		}
	}
	share := func(c *l7.Counts) { *count = *c }
	if c.Over == "cluster" {
		return l7.Filter{Name: "rate_limit", AddsNoRights: true, ReadOnly: true, Share: share, Rate: func(s *l7.Session) l7.Rate {
			k, err := key(s)
			return l7.Rate{Key: k, Interval: rate.interval, Tolerance: rate.tolerance, InFlight: c.InFlight, Err: err}
		}}, nil
	}
	f := l7.Filter{Name: "rate_limit", AddsNoRights: true, ReadOnly: true, Share: share, Request: func(s *l7.Session) (*l7.Response, error) {
		k, err := key(s)
		if err != nil {
			return nil, err
		}
		if wait := rate.take(k, s.Start); wait > 0 {
			return nil, limited(wait)
		}
		return nil, nil
	}}
	if c.InFlight > 0 {
		limitConcurrency(&f, c.InFlight, key, rate)
	}
	return f, nil
}

// limiter limits the rate of requests by key. Without an interval it allows all requests.
type limiter struct {
	counts    *l7.Counts
	interval  time.Duration // between requests at the average rate
	tolerance time.Duration // how much earlier than that a request may come: the burst
}

func (l *limiter) configure(n config.Node, perSecond float64, burst int) error {
	if !(perSecond >= 0.001 && perSecond <= 1e6) {
		return n.Key("per_second").Errorf("per_second is %v; it must be between 0.001 and 1000000", perSecond)
	}
	if burst == 0 {
		burst = int(math.Ceil(perSecond))
	}
	if burst < 1 || burst > 1e6 {
		return n.Key("burst").Errorf("burst is %d; it must be between 1 and 1000000", burst)
	}
	interval := time.Duration(float64(time.Second) / perSecond)
	l.interval, l.tolerance = max(interval, 1), interval*time.Duration(burst-1)
	return nil
}

// take counts a request and returns 0, or returns how long the client has to wait.
func (l *limiter) take(key uint64, at time.Time) (wait time.Duration) {
	if l.interval == 0 {
		return 0
	}
	return l.counts.Take(key, at, l.interval, l.tolerance)
}

func limited(wait time.Duration) *l7.Error {
	return &l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited, RetryAfter: wait}
}

// limitConcurrency adds a limit on concurrent requests to f. It is checked before the
// rate, so that requests above it do not count in the rate.
func limitConcurrency(f *l7.Filter, limit int, key keyFunc, rate limiter) {
	type reservation struct {
		use    l7.Use
		active bool
	}
	var reservations l7.Local[reservation]
	f.Request = func(s *l7.Session) (*l7.Response, error) {
		k, err := key(s)
		if err != nil {
			return nil, err
		}
		use, ok := rate.counts.Acquire(k, limit)
		if !ok {
			return nil, limited(0)
		}
		*reservations.Of(s) = reservation{use, true}
		if wait := rate.take(k, s.Start); wait > 0 {
			return nil, limited(wait)
		}
		return nil, nil
	}
	f.Log = func(s *l7.Session, _ error) {
		if r := reservations.Of(s); r.active {
			rate.counts.Release(r.use)
			r.active = false
		}
	}
}

// keyFunc maps a request to a key, or rejects it. Requests with the same key share a limit.
type keyFunc func(*l7.Session) (uint64, error)

// limitKey returns the function for the setting by.
func limitKey(n config.Node, count *l7.Counts, by string) (keyFunc, error) {
	name, isHeader := strings.CutPrefix(by, "header:")
	switch {
	case by == "client":
		return func(s *l7.Session) (uint64, error) { return count.KeyOfAddress(network(s.Client())), nil }, nil
	case by == "route":
		return func(*l7.Session) (uint64, error) { return count.Key(""), nil }, nil
	case strings.Contains(by, "{"):
		return templateKey(n.Key("by"), count, by)
	case isHeader:
		if err := checkName(n.Key("by"), name); err != nil {
			return nil, err
		}
		n.Key("by").GoesBy(name)
		return newFieldKey(count, name).of, nil
	}
	return nil, n.Key("by").Errorf("by is %q; it must be client, header:NAME, route or have placeholders", by)
}

// network returns the address under which a client is counted: an IPv4 address, or the
// /64 of an IPv6 address, because a client can use all addresses of its /64.
func network(a netip.Addr) netip.Addr {
	if a = a.Unmap(); a.Is4() {
		return a
	}
	p, err := a.Prefix(64)
	if err != nil {
		return a
	}
	return p.Addr()
}

// templateKey returns the function for a text with placeholders. Addresses and headers count as with `client` and
// `header:NAME`. Each alternative has its own keys, so that a parameter cannot use up the limit of an address.
func templateKey(n config.Node, count *l7.Counts, by string) (keyFunc, error) {
	t, err := n.Template(by, placeholder.Use{Into: placeholder.Key})
	if err != nil {
		return nil, err
	}
	if !t.Varies() {
		return nil, n.Errorf("by is %q, which has no placeholder", by)
	}
	parts := make([][]valueKey, len(t.Parts))
	for i, p := range t.Parts {
		for _, v := range p.OneOf {
			parts[i] = append(parts[i], newValueKey(count, v))
		}
	}
	return func(s *l7.Session) (key uint64, _ error) {
		for _, oneOf := range parts {
			key *= keyFactor
			for i, of := range oneOf {
				k, found, err := of(s)
				if err != nil {
					return 0, err
				}
				if found {
					key += k + uint64(i)
					break
				}
			}
		}
		return key*keyFactor + count.Key(""), nil
	}, nil
}

// valueKey returns the key of one value of a request, unless that is empty.
type valueKey func(*l7.Session) (key uint64, found bool, err error)

func newValueKey(count *l7.Counts, v placeholder.Value) valueKey {
	alone, field := keyTemplate(v), newFieldKey(count, v.Name)
	return func(s *l7.Session) (uint64, bool, error) {
		switch text, err := s.Expand(alone); {
		case text == "":
			return 0, false, err
		case v.Kind == placeholder.Client:
			return count.KeyOfAddress(network(s.Client())), true, nil
		case v.Kind == placeholder.Header:
			key, err := field.of(s)
			return key, true, err
		case v.Kind == placeholder.Parameter:
			text, _, _ = strings.Cut(text, ";") // for some backends the value ends there
			return field.ofToken(text), true, nil
		default:
			return field.ofToken(text), true, nil
		}
	}
}

// keyTemplate returns the template of a key that has only one value.
func keyTemplate(v placeholder.Value) *placeholder.Template {
	return &placeholder.Template{Use: placeholder.Use{Into: placeholder.Key}, Parts: []placeholder.Part{{OneOf: []placeholder.Value{v}}}}
}
