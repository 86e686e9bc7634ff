package engine

import (
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A request that skips some filters gets a variant of the chain in which empty placeholders replace the skipped
// filters. Conditions are thus evaluated only once, and a filter runs either all of its phases or none. A test in
// each phase would cost every request time, and a new phase could forget it.

// selectFilters returns the chain without the filters that the request skips, apart from late ones. If it returns an error, the
// request must be rejected, and the returned chain contains only the filters that may see the rejected request.
func (x *Exchange) selectFilters(c *Chain) (_ *Chain, err error) {
	if c.variants == nil {
		return c, nil
	}
	readings := x.readings()
	x.skipped = 0
	for bit, i := range c.variants.conditional {
		if c.Filters[i].late != nil {
			continue
		}
		applies, unclear := c.Filters[i].Condition.Applies(&readings)
		if !applies {
			x.skipped |= 1 << bit
		}
		if unclear != nil {
			err = unclear
		}
	}
	return c.without(x.skipped), err
}

func (x *Exchange) readings() route.Readings {
	req := x.Session.Request
	if x.Authority.Name == "" {
		x.Authority, _ = h1.ParseAuthority(req.HostOrLocal())
	}
	l := x.Thread.ListenerOf(x.View.Snapshot, req.Listener)
	readings := route.ReadingsOf(&x.Session, x.Authority, l.Config.Normalize)
	if x.folder.asWritten {
		readings.AsWritten()
	}
	return readings
}

// variants caches the variants of a chain that requests have needed so far.
type variants struct {
	conditional []int // indices of the filters with a condition; at most twice config.MaxConditional
	known       atomic.Pointer[map[uint64]*Chain]
}

// maxVariants bounds variants.known. Any further variant is rebuilt for each request that needs it.
const maxVariants = 64

// newVariants returns nil if no filter has a condition.
func newVariants(filters []Filter) *variants {
	var conditional []int
	for i := range filters {
		conditional = addIf(conditional, i, filters[i].Condition != nil)
	}
	if conditional == nil {
		return nil
	}
	v := &variants{conditional: conditional}
	v.known.Store(&map[uint64]*Chain{})
	return v
}

// without returns the chain without some filters. Bit n of skipped stands for the nth filter with a condition.
func (c *Chain) without(skipped uint64) *Chain {
	if skipped == 0 || c.variants == nil {
		return c
	}
	known := c.variants.known.Load()
	if variant := (*known)[skipped]; variant != nil {
		return variant
	}
	filters := slices.Clone(c.Filters)
	for bit, i := range c.variants.conditional {
		filters[i].Condition = nil
		if skipped>>bit&1 != 0 {
			filters[i] = filters[i].skipped()
		}
	}
	variant := new(NewChain(filters))
	if len(*known) < maxVariants {
		more := maps.Clone(*known)
		more[skipped] = variant
		// If another thread has changed the map meanwhile, the swap fails, and a later request caches this variant.
		c.variants.known.CompareAndSwap(known, &more)
	}
	return variant
}

// skipped returns the placeholder for f.
func (f *Filter) skipped() Filter {
	return Filter{Filter: stock.Filter{Filter: l7.Filter{Name: f.Name}}, late: f.late, Skipped: true}
}
