package cache

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/stats"
)

// A request with a field that lbd does not know gets no response whose lifetime lbd has only assumed. One new field from
// a CDN can thus end all hits of a route, so `lbctl cache why` and the status name the field.

// ownFields returns the request fields that a route's filters before the cache give their values. A client can also send
// those in mixed, because a filter only adds to them, or does not run for every request.
func ownFields(filters []engine.Filter) (all, mixed []string) {
	for i := range filters {
		f := &filters[i]
		if f.RequestID != "" {
			all = append(all, f.RequestID)
		}
		all = slices.Concat(all, f.Sets, f.ProxyFields)
		for _, name := range f.Sets {
			if f.Condition != nil || !slices.Contains(f.Discards, name) {
				mixed = append(mixed, name)
			}
		}
	}
	return all, mixed
}

// sendsMixedField reports whether the client itself has sent a field that usually comes from a filter.
func (r *Reader) sendsMixedField() bool {
	return slices.ContainsFunc(r.cache.mixedFields, r.x.Session.Request.Header.Has)
}

// explainReason is httpcache.Reason.Explain, with the name of the field that makes this request personal.
func (r *Reader) explainReason(reason httpcache.Reason) string {
	if name := r.cache.policy.UnknownField(&r.query, r.vary.names); reason == httpcache.Credentials && name != "" {
		return "the request has the header " + name + ", which may name a user, and the response states no lifetime above 0; " +
			"list that header in key.header or in harmless"
	}
	return reason.Explain()
}

// fieldLosses finds the unknown field that costs a route more hits than it still has, by a majority vote (Boyer and
// Moore). Its methods may be called concurrently.
type fieldLosses struct {
	lead atomic.Int32 // by how many requests the candidate leads the hits and all other fields

	mu        sync.Mutex // guards the fields below
	candidate string
	lostAt    time.Time
}

const (
	reportedLead, highestLead = 50, 200
	reportedFor               = 10 * time.Minute // after the last loss
	maxReportedFields         = 10
	maxReportedName           = 64 // clients choose the names
)

func (l *fieldLosses) hit() {
	if l.lead.Load() > 0 { // usually no write, so that threads share the cache line
		l.lead.Add(-1)
	}
}

func (l *fieldLosses) lost(name string, now time.Time) {
	name = name[:min(len(name), maxReportedName)]
	l.mu.Lock()
	defer l.mu.Unlock()
	switch lead := l.lead.Load(); {
	case lead <= 0:
		l.candidate, l.lostAt = strings.Clone(strings.ToLower(name)), now
		l.lead.Store(1)
	case httpfield.EqualFold(name, l.candidate):
		l.lostAt = now
		l.lead.Store(min(lead+1, highestLead))
	default:
		l.lead.Add(-1)
	}
}

// worst returns the field that costs most of the hits, or "".
func (l *fieldLosses) worst(now time.Time) string {
	if l.lead.Load() < reportedLead {
		return ""
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.lostAt) > reportedFor {
		return ""
	}
	return l.candidate
}

// noteLoss counts a request that would have been a hit if it had not been personal.
func (r *Reader) noteLoss() {
	if name := r.cache.policy.UnknownField(&r.query, r.vary.names); name != "" {
		r.cache.losses.lost(name, r.thread.Loop.Time())
	}
}

// unknownFieldSamples returns a gauge for each route that loses most of its hits to one field.
func (x *index) unknownFieldSamples(now time.Time) (all []stats.Sample) {
	for r, c := range x.all {
		if name := c.losses.worst(now); name != "" && len(all) < maxReportedFields {
			all = append(all, stats.Sample{
				Name: stats.MetricCacheUnknownHeader, Labels: []string{"route", r.Name, "header", name}, Gauge: true, Shared: true, Value: 1,
			})
		}
	}
	return all
}
