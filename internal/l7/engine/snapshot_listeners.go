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

// A listener's filters are built once, and act as if they came first in each of the listener's routes. A route without
// filters uses the listener's chain, and so needs no extra memory. A route with filters gets a chain that contains both
// sets.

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
			l.Common, err = b.common(c)
			if err != nil {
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
			// key.Public is called so that a nil pointer in the interface panics here, where the panic is recovered.
			if !ok || len(c.Certificate) == 0 || key.Public() == nil {
				return nil, fmt.Errorf("filter %s returned a certificate without a chain or a key", f.Name)
			}
			return c, nil
		})
	}
}

func (b *filterBuilder) common(l *config.Listener) (*Common, error) {
	// The retry policy is for the subrequests that the listener's filters send.
	c := &config.Route{Filters: l.Filters, Timeout: l.Timeout, Retry: config.DefaultRetry()}
	r := &Route{Route: stock.Route{Config: c}, retry: newRetryOn(c.Retry)}
	if err := b.chain(r, l.Name); err != nil {
		return nil, err
	}
	rejecting := slices.DeleteFunc(slices.Clone(r.Chain.Filters), needsValidRequest)
	for i := range rejecting {
		rejecting[i].late = nil // no filter verifies a header of such a request
	}
	common := &Common{Unrouted: r, rejecting: new(NewChain(rejecting)), joined: map[*Chain]*Route{}}
	for i := range r.Chain.Filters {
		common.role |= r.Chain.Filters[i].Role()
	}
	if common.role.Has(config.Caches) {
		return nil, errors.New("only a route can have a cache")
	}
	return common, nil
}

// needsValidRequest reports whether a filter must be left out for rejected requests. There are two possible reasons.
// The filter's later phases may rely on its request phases, which do not run. Or the filter may need a goroutine or a
// compressor's memory, whereas a rejection must be cheap.
func needsValidRequest(f Filter) bool {
	return f.Request != nil || f.Subrequest != nil || f.Stage != nil || f.RequestBody != nil || f.ResponseBody != nil || f.Blocking
}

// withCommon returns the HTTP listeners that have their own filters or timeouts. A listener with several addresses
// appears once, under its first address.
func withCommon(s *Snapshot) (all []*Listener) {
	for _, c := range s.Config.Listeners {
		if l := s.Listeners[c.Name]; l.Common != nil && c.Protocol.HasRoutes() && c.WrittenName() == c.Name {
			all = append(all, l)
		}
	}
	return all
}

// joinRoutes puts each listener's filters in front of its routes' filters. The routes must be fully built.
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

// joinedBefore returns the routes that the running configuration has already joined with l's filters, so that they can
// be reused. It returns nil if l's filters or timeouts may have changed.
func (b *filterBuilder) joinedBefore(l *Listener) map[*Chain]*Route {
	old := b.oldListeners[l.Config.Name]
	if old == nil || old.Common == nil || old.Config.Timeout != l.Config.Timeout {
		return nil
	}
	was, is := old.Common.Unrouted, l.Common.Unrouted
	allHaveKeys := len(was.filterKeys) == len(was.Chain.Filters) && len(is.filterKeys) == len(is.Chain.Filters)
	// Reuse nothing if a filter has a condition, because comparing filterKeys would not reveal a changed condition.
	hasConditions := was.Chain.variants != nil || is.Chain.variants != nil
	if !allHaveKeys || hasConditions || !slices.Equal(was.filterKeys, is.filterKeys) {
		return nil
	}
	return old.Common.joined
}

// join puts a listener's filters in front of r's filters. If r has a cache, the cache stage is rebuilt, because the
// preceding filters affect the cache keys and because cache fetches take their timeouts from the route.
func (b *filterBuilder) join(listener, r *Route) error {
	filters := slices.Concat(listener.Chain.Filters, r.Chain.Filters)
	markLate(filters)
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

// mayUseChanged is called if l's bind address has changed since the request's connection was accepted. It reports
// whether the request may still use l.
//
// An address can act as access control. For example, a reload may move a listener to a private address and remove its
// authentication filters. Connections that are still open from outside must then be turned away.
func (x *Exchange) mayUseChanged(l *Listener) bool {
	return !x.Bind.IsValid() || l.Covers(*x.Bind) || l.Config.ProxyProtocol == nil && l.Covers(x.Session.Request.Local) ||
		slices.ContainsFunc(x.View.formerBinds, func(old *config.Listener) bool {
			return old.Bind == *x.Bind && old.WrittenName() == l.Config.WrittenName()
		})
}

// Covers reports whether l's bind address, which may be a wildcard, includes a.
func (l *Listener) Covers(a netip.AddrPort) bool {
	bind := l.Config.Bind
	return bind == a || bind.Port() == a.Port() && bind.Addr().IsUnspecified() && (bind.Addr().Is6() || a.Addr().Is4())
}

// formerBinds returns the old listeners that a reload has removed or moved to another address. Their open connections
// may keep sending requests (see mayUseChanged). That is allowed only if the reload changed just listener addresses and
// pools. After any other change, formerBinds returns nil.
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
