package telemetry

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

func TestAllCountersAgreeOnWhatAnErrorIs(t *testing.T) {
	left := func(status int, stall time.Duration) Record {
		return Record{Status: status, Reason: lb.ClientAbort, Source: l7.FromClient, Latency: stall, Stall: stall}
	}
	for name, c := range map[string]struct {
		record Record
		want   uint64
	}{
		"a 500":                          {Record{Status: 500}, 1},
		"a failed call":                  {Record{Status: 200, GRPCStatus: "14"}, 1},
		"a body that the backend cuts":   {Record{Status: 200, Reason: lb.UpstreamReset, Source: l7.FromUpstream}, 1},
		"a body that lbd cuts":           {Record{Status: 200, Reason: lb.BufferError}, 1},
		"a body that stalls":             {left(200, 8*time.Second), 1},
		"a client that waits in vain":    {left(0, 5*time.Second), 1},
		"a connection without a backend": {Record{Reason: lb.NoHealthyBackend}, 1},

		"a connection":                 {Record{}, 0},
		"a redirect":                   {Record{Status: 302}, 0},
		"a redirect to the login":      {Record{Status: 302, Generated: true, Reason: lb.Unauthorized}, 0},
		"a 404":                        {Record{Status: 404}, 0},
		"a maintenance page":           {Record{Status: 503, Generated: true}, 0},
		"a challenge":                  {Record{Status: 503, Generated: true, Reason: lb.Challenged}, 0},
		"an impatient client":          {left(0, 2*time.Second), 0},
		"a download that is abandoned": {left(200, time.Second), 0},
		"a client that does not read":  {Record{Status: 200, Reason: lb.ClientTimeout, Source: l7.FromClient}, 0},
		"a banned client":              {Record{Reason: lb.SourceBlocked}, 0},
		"a stream that a drain ends":   {Record{Status: 200, Reason: lb.Draining}, 0},
		"a WebSocket that is reset":    {Record{Status: 101, Reason: lb.UpstreamReset, Source: l7.FromUpstream}, 0},
	} {
		r := new(attemptsRig)
		for _, o := range []*Record{{Status: 200, Latency: time.Second}, &c.record} {
			r.Count(&r.tally, stats.Place{Kind: stats.RequestAttempts}, netip.IPv6Loopback(), o, r.now)
			r.tally.Routed(nil, route.Host{}, o)
			r.tally.Request(o)
		}
		routes, hosts := new(Breakdowns).Collect([]*Tally{&r.tally})
		cause, failed := c.record.Cause()
		got := [...]uint64{r.tally.LastSeries.errors.Load(), routes.Series[0].Errors, hosts.Series[0].Errors}
		if got != [...]uint64{c.want, c.want, c.want} || (failed && !cause.Rejected) != (c.want == 1) {
			t.Errorf("%s: the listener, the route and the host count %v errors; the status has %+v, failed: %t", name, got, cause, failed)
		}
	}
}
