package node

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// Prometheus 2.34 computes an increase of 0 for a series whose first sample is 150.
func TestTheCountersOfAlertsBeginAtZero(t *testing.T) {
	c := &config.Config{Listeners: []*config.Listener{{Name: "web"}}, Pools: []*config.Pool{{Name: "failing"}, {Name: "unused"}}}
	requests := func(pool, class string) stats.Sample {
		return stats.Sample{Name: "lbd_requests_total", Labels: []string{"listener", "web", "pool", pool, "code_class", class}, Value: 1}
	}
	var got []string
	for _, s := range zeroSamples(c, []stats.Sample{requests("failing", "5xx"), requests("healthy", "2xx")}) {
		got = append(got, s.Labels[3])
	}
	if want := "failing,healthy,healthy,connection_limit,memory_limit,no_descriptors,lost,served,ignored,,,unused,unused"; strings.Join(got, ",") != want {
		t.Errorf("got zeros for %q, want %s", got, want)
	}
}
