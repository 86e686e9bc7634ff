package engine

import (
	"crypto"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// The filters of a listener are built once, and act as if each of its routes began with them. A route without filters
// uses the chain of the listener, so it needs no memory for them. A route with filters gets a chain that has both.

// listeners builds the filters of all listeners.
func (b *filterBuilder) listeners(s *Snapshot) error {
	for _, c := range s.Config.Listeners {
		l := s.Listeners[c.Name]
		switch {
		case len(c.Filters) == 0 && c.Timeout.IsDefault():
		case c.WrittenName() != c.Name:
			l.Common = s.Listeners[c.WrittenName()].Common
		default:
			var err error
			if l.Common, err = b.common(c); err != nil {
				return fmt.Errorf("listener %s: %w", c.Name, err)
			}
		}
		if l.Common != nil && l.Secure != nil {
			b.Engine.addCertificateSources(l)
		}
	}
	return nil
}

// addCertificateSources lets the filters of a listener supply certificates, in their order.
func (en *Engine) addCertificateSources(l *Listener) {
	for _, f := range slices.Backward(l.Common.Unrouted.Chain.Filters) {
		if f.Certificate == nil {
			continue
		}
		l.Secure.AskFirst(func(hello *tls.ClientHelloInfo) (c *tls.Certificate, err error) {
			defer func() {
				if r := recover(); r != nil {
					c, err = nil, en.Threads[0].ReportPanic(f.Name, "Certificate", r)
				}
			}()
			c, err = f.Certificate(hello)
			if c == nil || err != nil {
				return nil, UsableError(err)
			}
			key, ok := c.PrivateKey.(crypto.Signer)
			if !ok || len(c.Certificate) == 0 || key.Public() == nil { // a key that is a nil pointer panics here, where that is recovered
				return nil, fmt.Errorf("filter %s returned a certificate without a chain or a key", f.Name)
			}
			return c, nil
		})
	}
}

func (b *filterBuilder) common(l *config.Listener) (*Common, error) {
	c := &config.Route{Filters: l.Filters, Timeout: l.Timeout, Retry: config.DefaultRetry()} // subrequests are retried
	r := &Route{Route: stock.Route{Config: c}, retry: newRetryOn(c.Retry)}
	if err := b.chain(r, l.Name); err != nil {
		return nil, err
	}
	rejecting := slices.DeleteFunc(slices.Clone(r.Chain.Filters), needsValidRequest)
	common := &Common{Unrouted: r, rejecting: new(NewChain(rejecting)), joined: map[*Chain]*Route{}}
	for i := range r.Chain.Filters {
		common.role |= r.Chain.Filters[i].Role()
	}
	if common.role.Has(config.Caches) {
		return nil, errors.New("only a route can have a cache")
	}
	return common, nil
}

// needsValidRequest reports whether a filter is left out for rejected requests. Its other phases may rely on those of
// the request, which do not run. And a rejection must take neither a goroutine nor the memory of a compressor.
func needsValidRequest(f Filter) bool {
	return f.Request != nil || f.Subrequest != nil || f.Stage != nil || f.RequestBody != nil || f.ResponseBody != nil || f.Blocking
}

// withCommon returns the listeners with routes that have filters or timeouts, each by its first address.
func withCommon(s *Snapshot) (all []*Listener) {
	for _, c := range s.Config.Listeners {
		if l := s.Listeners[c.Name]; l.Common != nil && c.Protocol.HasRoutes() && c.WrittenName() == c.Name {
			all = append(all, l)
		}
	}
	return all
}

// joinRoutes puts the filters of each listener before those of its routes, which must be complete.
func (b *filterBuilder) joinRoutes(s *Snapshot) error {
	for _, l := range withCommon(s) {
		known := b.joinedBefore(l)
		for _, rule := range l.Index.Routes {
			r := s.Routes[rule.Position]
			if len(r.Chain.Filters) == 0 {
				continue
			}
			joined := *r
			if old := known[r.Chain]; old != nil {
				joined.Config, joined.Chain = old.Config, old.Chain
			} else if err := b.join(l.Common.Unrouted, &joined); err != nil {
				return fmt.Errorf("routes[%d] behind the filters of listener %s: %w", rule.Position, l.Config.Name, err)
			}
			l.Common.joined[r.Chain] = &joined
			if rule.Role.Has(config.Caches) {
				s.Routes = append(s.Routes, &joined)
			}
		}
	}
	return nil
}

// joinedBefore returns Common.Joined of the running configuration if the listener has the same filters and timeouts.
func (b *filterBuilder) joinedBefore(l *Listener) map[*Chain]*Route {
	old := b.oldListeners[l.Config.Name]
	if old == nil || old.Common == nil || old.Config.Timeout != l.Config.Timeout {
		return nil
	}
	was, is := old.Common.Unrouted, l.Common.Unrouted
	allHaveKeys := len(was.filterKeys) == len(was.Chain.Filters) && len(is.filterKeys) == len(is.Chain.Filters)
	hasConditions := was.Chain.variants != nil || is.Chain.variants != nil // which are not in the keys
	if !allHaveKeys || hasConditions || !slices.Equal(was.filterKeys, is.filterKeys) {
		return nil
	}
	return old.Common.joined
}

// join puts the filters of a listener before those of r. A cache is built again, because the filters before it shape its
// keys, and its fetches take their timeouts from the route.
func (b *filterBuilder) join(listener, r *Route) error {
	filters := slices.Concat(listener.Chain.Filters, r.Chain.Filters)
	if r.rule.Role.Has(config.Caches) {
		c := *r.Config
		c.Filters = slices.Concat(listener.Config.Filters, c.Filters)
		c.Timeout.Inherit(&listener.Config.Timeout)
		if err := b.addStages(&c, filters); err != nil {
			return err
		}
		r.Config = &c
	}
	r.Chain = new(NewChain(filters))
	return nil
}

// mayUseChanged reports whether a request may use l, whose bind is no longer that which admitted the connection. An address
// can be a guard: a reload that restricts a listener to a private one may also remove its filters.
func (x *Exchange) mayUseChanged(l *Listener) bool {
	return !x.Bind.IsValid() || l.Covers(*x.Bind) || l.Config.ProxyProtocol == nil && l.Covers(x.Session.Request.Local) ||
		slices.ContainsFunc(x.View.formerBinds, func(old *config.Listener) bool {
			return old.Bind == *x.Bind && old.WrittenName() == l.Config.WrittenName()
		})
}

// Covers reports whether the bind of l includes an address, which may be a wildcard.
func (l *Listener) Covers(a netip.AddrPort) bool {
	bind := l.Config.Bind
	return bind == a || bind.Port() == a.Port() && bind.Addr().IsUnspecified() && (bind.Addr().Is6() || a.Addr().Is4())
}

// formerBinds returns the listeners of before that have lost their addresses, if only addresses and pools have changed.
func formerBinds(before, now *Snapshot) (lost []*config.Listener) {
	for _, old := range before.Config.Listeners {
		if l := now.Listeners[old.Name]; l == nil || l.Config.Bind != old.Bind {
			lost = append(lost, old)
		}
	}
	if lost == nil {
		return nil
	}
	for _, c := range config.Diff(before.Config, now.Config) {
		name := strings.TrimSuffix(strings.TrimPrefix(c.Path, "listeners."), ".bind")
		isAddress := strings.HasPrefix(c.Path, "listeners.") && (before.Listeners[name] != nil || now.Listeners[name] != nil)
		if !isAddress && !strings.HasPrefix(c.Path, "pools.") {
			return nil
		}
	}
	return lost
}
