package engine

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A request keeps the filters that it began with. But a relayed connection, a tunnel or a stream may never end, so
// removing a network from `access` would not keep its clients out. These are checked again after a reload.

// AdmitsAddress returns an error if one of l's filters rejects a relayed connection by its client's address. l may be nil.
func (l *Listener) AdmitsAddress(client netip.AddrPort) error {
	if l == nil || l.Common == nil {
		return nil
	}
	return l.Common.Unrouted.Chain.admits(client.Addr().Unmap(), func(c *route.Condition) bool {
		return c.AppliesToConnection(l.Config.Name, client)
	})
}

func (c *Chain) admits(client netip.Addr, applies func(*route.Condition) bool) error {
	for i := range c.Filters {
		if f := &c.Filters[i]; f.Admits != nil && (f.Condition == nil || applies(f.Condition)) {
			if err := f.Admits(client); err != nil {
				return err
			}
		}
	}
	return nil
}

// MayDenyMore reports whether s could reject an address that the snapshot before has admitted. It is false after most
// changes, such as those of discovered backends, so that they cause no pass over all connections.
func (s *Snapshot) MayDenyMore(before *Snapshot) bool {
	if before == nil {
		return false
	}
	for key, f := range s.filters {
		if _, isKept := before.filters[key]; f.Admits != nil && !isKept {
			return true
		}
	}
	isConditional := func(f Filter) bool { return f.Admits != nil && f.Condition != nil }
	for _, l := range s.Listeners {
		if l.Common != nil && slices.ContainsFunc(l.Common.Unrouted.Chain.Filters, isConditional) {
			return true
		}
	}
	return slices.ContainsFunc(s.Routes, func(r *Route) bool { return slices.ContainsFunc(r.Chain.Filters, isConditional) })
}

// EndingByAccess ends a tunnel or a stream if the running configuration rejects its client's address. No later deadline
// follows, so it also ends any other response without a length, which may be just as endless.
func (x *Exchange) EndingByAccess() Ending {
	if x.kind != KindClient || x.Finished || x.suspension != nil {
		return Ending{}
	}
	lacksLength := x.response.hasBegun() && !x.response.isTunnel() && x.Session.Response.Length < 0
	if x.Traffic() == Request && !lacksLength {
		return Ending{}
	}
	e, isDenied := errors.AsType[*l7.Error](x.admittedBy(x.Thread.Engine.View.Load()))
	if !isDenied {
		return Ending{}
	}
	return Ending{Due: AllDue, Cause: ByRejection, Err: e}
}

// admittedBy returns an error if the request's route in another configuration rejects the client's address.
func (x *Exchange) admittedBy(v *View) error {
	l := x.Thread.ListenerOf(v.Snapshot, x.Session.Request.Listener)
	probe := v.trialExchange(x.Session.Request)
	r, _ := probe.selectRoute(l) // an ambiguous request counts by its canonical reading
	if r == nil {
		return nil
	}
	_, chain := l.Common.join(r)
	for _, b := range probe.rule.Borrowed {
		chain = &Chain{Filters: append(slices.Clip(chain.Filters), v.Routes[b.Route.Position].Chain.Filters[b.Index])}
	}
	// The client may have sent a header that only the reload has reserved.
	probe.Session.Request.Header = slices.DeleteFunc(probe.Session.Request.Header, func(f l7.Field) bool {
		return v.Cleaner.IsIdentity(f.Name) && !x.View.Cleaner.IsIdentity(f.Name)
	})
	host, _ := h1.ParseAuthority(x.Session.Request.HostOrLocal())
	readings := route.ReadingsOf(&probe.Session, host, l.Config.Normalize)
	return chain.admits(x.client, func(c *route.Condition) bool {
		// A handover loses the forms of verified headers, so a stream ends only if every form says so.
		for _, form := range [...]stock.Form{stock.CommaList, stock.Claim, stock.ClaimList, stock.ClaimWords} {
			readings.AfterFilters(fixedForm{v, form})
			if applies, _ := c.Applies(&readings); !applies { // never fails for a guard
				return false
			}
		}
		return true
	})
}
