package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

const lastMinutesPath = "/v1/traffic/minutes"

// LongestWindow limits the time that LastMinutes covers. Once lbd has run for that long, it covers at least half of it.
const LongestWindow = 5 * time.Minute

// LastMinutes holds what backends, routes and hosts have counted recently, so that quiet ones can be ranked too. It omits
// those without requests.
type LastMinutes struct {
	Seconds  float64           `json:"seconds"` // the time that the counts cover; the nodes that cover less are scaled up to it
	Backends []TrafficCounters `json:"backends,omitempty"`
	Routes   []TrafficCounters `json:"routes,omitempty"`
	Hosts    []TrafficCounters `json:"hosts,omitempty"`

	Unanswered []string `json:"unanswered,omitempty"` // in a cluster-wide response, the nodes whose counts are missing
}

// LastMinutes returns the counts of the last minutes.
func (c *Client) LastMinutes(ctx context.Context) (m LastMinutes, err error) {
	err = c.get(ctx, lastMinutesPath, &m)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == CodeNotFound && strings.HasSuffix(e.Detail, lastMinutesPath) {
		e.Detail, e.Hint = "the node's lbd is too old to count the last minutes", "upgrade it, or leave out --minutes"
	}
	return m, err
}

// sumLastMinutes keeps each node's rates. A node covers less time than the others after its upgrade.
func sumLastMinutes(all []answer[LastMinutes], unanswered []string) LastMinutes {
	longest := slices.MaxFunc(all, func(a, b answer[LastMinutes]) int { return cmp.Compare(a.value.Seconds, b.value.Seconds) })
	sum := LastMinutes{Seconds: longest.value.Seconds, Unanswered: unanswered}
	for _, a := range all {
		if m := a.value; m.Seconds > 0 {
			factor := sum.Seconds / m.Seconds
			sum.Backends = addCounters(sum.Backends, scaled(m.Backends, factor))
			sum.Routes, sum.Hosts = addCounters(sum.Routes, scaled(m.Routes, factor)), addCounters(sum.Hosts, scaled(m.Hosts, factor))
		}
	}
	return sum
}

// scaled multiplies the counts of requests in place.
func scaled(all []TrafficCounters, factor float64) []TrafficCounters {
	for i := range all {
		c := &all[i]
		c.Requests, c.Errors = c.Requests*factor, c.Errors*factor
		for class := range c.Classes {
			c.Classes[class] *= factor
		}
	}
	return all
}
