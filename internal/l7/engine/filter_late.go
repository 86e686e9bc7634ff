package engine

import (
	"slices"

	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// A condition on a header that an earlier filter verifies is late: it is tested at its filter's turn, before any of that
// filter's phases. Until then the filter stays in the chain, so whatever looks ahead assumes that it applies. If it does
// not, the request changes to the variant without it. The placeholder keeps the filter's step in Chain.request.

// markLate finds the filters with late conditions.
func markLate(filters []Filter) {
	for i := range filters {
		isVerified := func(name string) bool { return verifierOf(filters[:i], name) != nil }
		if f := &filters[i]; slices.ContainsFunc(f.Condition.Headers(), isVerified) {
			f.late = f.Condition
		}
	}
}

// verifierOf returns the last filter that verifies a header, or nil.
func verifierOf(filters []Filter, header string) *Filter {
	for i := len(filters) - 1; i >= 0; i-- {
		if filters[i].Verifies(header) {
			return &filters[i]
		}
	}
	return nil
}

// isPending reports whether the filter has a late condition that may still hold.
func (f *Filter) isPending() bool { return f.late != nil && !f.Skipped }

// SelectsByUser reports whether a verified header decides the request's pool, or whether one of these filters runs.
func (x *Exchange) SelectsByUser(filters []int) bool {
	testsUser := func(p preference) bool { return slices.ContainsFunc(p.condition.Headers(), x.View.Cleaner.IsIdentity) }
	return slices.ContainsFunc(x.Route.preferred, testsUser) ||
		slices.ContainsFunc(filters, func(i int) bool { return x.Filters()[i].late != nil })
}

// takeTurn tests the late condition of filter i. It returns false if it has rejected the request.
func (x *Exchange) takeTurn(i int) bool {
	applies, err := x.meets(x.chain.Filters[i].late)
	if err != nil {
		return x.afterRequestPhase(i, nil, httpmsg.RequestError(err))
	}
	if !applies {
		x.skipFilter(i)
	}
	return true
}

// meets tests a condition with the headers that the filters have verified so far.
func (x *Exchange) meets(c *route.Condition) (bool, error) {
	isVerified := func(name string) bool { return x.View.Cleaner.IsIdentity(name) && x.Session.Request.Header.Has(name) }
	if slices.ContainsFunc(c.Headers(), isVerified) && !x.response.hasBegun() {
		stock.Of(&x.Session).IsRestricted = true // no cache in front sees that header
	}
	readings := x.readings()
	readings.AfterFilters((*filterView)(x))
	return c.Applies(&readings)
}

// FormOf implements route.Forms.
func (x *filterView) FormOf(header string) stock.Form {
	entered := x.chain.Filters[:min(x.enteredFilters, len(x.chain.Filters))]
	if f := verifierOf(entered, header); f != nil && f.FormOf != nil {
		return f.FormOf(&x.Session, header)
	}
	return stock.Plain
}

// skipFilter replaces filter i with its placeholder.
func (x *Exchange) skipFilter(i int) {
	before := x.chain
	if all := x.configuredChain(); len(before.Filters) == len(all.Filters) {
		x.skipped |= 1 << slices.Index(all.variants.conditional, i)
		x.chain = all.without(x.skipped)
	} else {
		x.chain = before.skipping(i)
	}
	// enterRoute has kept the client's Authorization only because this filter would have checked it.
	if before.checksAuthorization && !x.chain.checksAuthorization && slices.Contains(x.chain.guarded, "authorization") {
		x.Session.Request.Header.Del("authorization")
	}
}

// skipping returns a copy without filter i, of a chain that has filters from other routes.
func (c *Chain) skipping(i int) *Chain {
	filters := slices.Clone(c.Filters)
	filters[i] = filters[i].skipped()
	next := NewChain(filters)
	next.borrowed, next.borrowedAt, next.own = c.borrowed, c.borrowedAt, slices.Clone(c.own)
	if i < c.borrowedAt {
		next.own[i] = filters[i]
	} else if at := i - c.borrowed; at >= c.borrowedAt && at < len(c.own) {
		next.own[at] = filters[i]
	}
	return &next
}

// skipsSameFilters reports whether the request would skip the same filters in the chain of a trial exchange.
func (x *Exchange) skipsSameFilters(trial *Exchange) bool {
	if len(trial.chain.Filters) > len(x.chain.Filters) {
		return false
	}
	for i := range trial.chain.Filters {
		f := &trial.chain.Filters[i]
		skips := f.Skipped
		if f.isPending() {
			applies, err := x.meets(f.late)
			if err != nil {
				return false
			}
			skips = !applies
		}
		if skips != x.chain.Filters[i].Skipped {
			return false
		}
	}
	return true
}

// decided returns the filters with their late conditions tested, as far as the request has passed the filters that verify
// the headers. Those in waived count as passed. The filters after any other verifying one stay pending.
func (x *Exchange) decided(filters, waived []Filter) (_ []Filter, err error) {
	if !slices.ContainsFunc(filters, func(f Filter) bool { return f.isPending() }) {
		return filters, nil
	}
	filters = slices.Clone(filters)
	for i := range filters {
		f := &filters[i]
		if f.isPending() {
			var applies bool
			if applies, err = x.meets(f.late); err != nil {
				return nil, err
			}
			f.late = nil
			if !applies {
				*f = f.skipped()
			}
		}
		if len(f.Identity) > 0 && !f.isAmong(x.chain.Filters) && !f.isAmong(waived) {
			break
		}
	}
	return filters, nil
}

// fixedForm reads all verified headers of a view in one form.
type fixedForm struct {
	view *View
	form stock.Form
}

// FormOf implements route.Forms.
func (f fixedForm) FormOf(header string) stock.Form {
	if f.view.Cleaner.IsIdentity(header) {
		return f.form
	}
	return stock.Plain
}
