package engine

import (
	"strings"

	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Filter is a stock.Filter together with the engine's state for it.
type Filter struct {
	stock.Filter
	settings string // the name and settings as written in the configuration
	times    *telemetry.PhaseTimes
	blocking *fairshare.Counter // counts this filter's phases that run off the loop; nil unless it is Blocking
	Stage    Stage              // nil for most filters
	// Background is set only if the filter has a Run function. All copies of this struct share the pointer,
	// so it serves as the filter's identity.
	Background *l7.Filter

	Condition *route.Condition // nil if the filter applies to all requests
	late      *route.Condition // the Condition, if it is tested at the filter's turn; see filter_late.go
	marks     []string         // see config.FilterConditions.Marks
	Skipped   bool             // this is only a placeholder for a filter that does not apply to the request
}

// Chain holds a route's filters and, for each phase, the list of filters that implement that phase. A phase that no
// filter implements costs only a length check.
type Chain struct {
	Filters []Filter

	request, pick, upstream, retry []int // indices into filters, first to last
	retryStatus                    []int
	requestBody                    []int
	Response, responseBody, fail   []int // last to first
	log                            []int

	cacheAt int // index of the cache, or len(Filters)

	blockingOut           bool // a ResponseBody phase blocks
	changesIn, changesOut bool // a phase may change the head of the request or response
	checksAuthorization   bool // see l7.Filter
	resolvesPath          bool // see Exchange.resolvePath

	// guarded lists, in lower case, the header fields that may come either from a filter or from the client, such as
	// Authorization. They are taken from the filters' Identity settings. See the guards type.
	guarded []string

	bandwidth []*stock.Bandwidth // the limits of all filters

	handler   bridge.Handler      // nil unless a filter serves the requests in place of a pool
	challenge *challenge.Settings // those of the last such filter, or nil
	variants  *variants           // nil if no filter has a condition

	borrowed   int      // how many of the filters belong to other routes; see Chain.borrowing
	borrowedAt int      // index of the first of them
	own        []Filter // the others, if there are such
}

// Filters returns the filters of the request's listener and route, without borrowed ones.
func (x *Exchange) Filters() []Filter {
	if x.chain.borrowed > 0 {
		return x.chain.own
	}
	return x.chain.Filters
}

// NewChain builds the list of filters for each phase. The chain keeps the slice.
func NewChain(filters []Filter) Chain {
	c := Chain{Filters: filters, variants: newVariants(filters), cacheAt: len(filters)}
	for i := range filters {
		f := &filters[i]
		if f.Cache != nil {
			c.cacheAt = i
		}
		if f.Challenge != nil {
			c.challenge = f.Challenge
		}
		if f.Bandwidth != nil {
			c.bandwidth = append(c.bandwidth, f.Bandwidth)
		}
		if !f.ReadOnly {
			c.changesIn = c.changesIn || f.Request != nil || f.Subrequest != nil || f.Rate != nil || f.RequestBody != nil ||
				f.Pick != nil || f.Upstream != nil || f.Retry != nil || f.RetryStatus != nil
			c.changesOut = c.changesOut || f.Response != nil || f.ResponseBody != nil || f.RetryStatus != nil
		}
		c.checksAuthorization = c.checksAuthorization || f.ChecksAuthorization
		c.resolvesPath = c.resolvesPath || f.mayDecideByPath()
		for _, name := range f.Identity {
			if httpfield.BelongsToClient(name) {
				c.guarded = append(c.guarded, strings.ToLower(name))
			}
		}
		if c.handler == nil {
			c.handler = f.Handler
		}
		c.blockingOut = c.blockingOut || f.Blocking && f.ResponseBody != nil
		c.request = addIf(c.request, i, f.Request != nil || f.Subrequest != nil || f.Stage != nil || f.MaxBody > 0 || f.ReadBody > 0 ||
			f.late != nil)
		c.requestBody = addIf(c.requestBody, i, f.RequestBody != nil)
		c.pick = addIf(c.pick, i, f.Pick != nil)
		c.upstream = addIf(c.upstream, i, f.Upstream != nil)
		c.retry = addIf(c.retry, i, f.Retry != nil)
		c.retryStatus = addIf(c.retryStatus, i, f.RetryStatus != nil)
	}
	for i := len(filters) - 1; i >= 0; i-- {
		f := &filters[i]
		c.Response = addIf(c.Response, i, f.Response != nil || f.Stage != nil)
		c.responseBody = addIf(c.responseBody, i, f.ResponseBody != nil)
		c.fail = addIf(c.fail, i, f.Fail != nil)
		c.log = addIf(c.log, i, f.Log != nil)
	}
	return c
}

func addIf(list []int, i int, has bool) []int {
	if has {
		return append(list, i)
	}
	return list
}

// filterKey identifies a filter across configurations. When the configuration changes, a filter with the same key is
// kept along with its state. For example, if a rate limit were rebuilt instead, each change would reset its counters
// and allow every client another burst.
type filterKey struct {
	// match identifies where the filter is configured. For a listener, it is the name. For a route, it is the `match`
	// setting as JSON. A route's name would not be stable, because its default name changes when lines are added above
	// it.
	match string
	text  string   // the name and settings as written in the configuration, without conditions
	files [32]byte // digest of the files that the settings name
	nth   int      // tells identical filters apart by their position
}

// phaseTimes returns the counters for a filter's name.
func (en *Engine) phaseTimes(filter string) *telemetry.PhaseTimes {
	en.mu.Lock()
	defer en.mu.Unlock()
	return telemetry.Entry(en.filterTimes, filter)
}

// sampled reports whether the phases of the next request are timed.
func (t *Thread) sampled() bool {
	t.sample++
	return t.sample%telemetry.TimeEvery == 0
}
