package proxy

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// All workers of a node share the counts of a filter. The same filter on another route has others.
func TestWorkersShareTheCountsOfAFilter(t *testing.T) {
	t.Parallel()
	memory, err := LimitsMemory(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	if kept, err := LimitsMemory(memory); kept != memory || err != nil {
		t.Errorf("the memory is replaced: %v", err)
	}
	document := "routes:\n  - { match: { path: /a }, filters: [limit], respond: {} }\n  - { filters: [limit], respond: {} }\n"
	cfg, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var counts []*stock.Counts // two filters of each proxy
	build := func(config.Node) (l7.Filter, error) {
		return stock.Extend(l7.Filter{}, stock.Extras{Share: func(c *stock.Counts) { counts = append(counts, c) }}), nil
	}
	for range 2 {
		p, err := New(Options{Filters: map[string]stock.Builder{"limit": build}, Limits: memory})
		if err != nil {
			t.Fatal(err)
		}
		defer p.engine.CloseLoops()
		if _, err := p.Prepare(1, cfg, nil); err != nil {
			t.Fatal(err)
		}
	}
	var got []bool
	for _, c := range counts {
		_, ok := c.Acquire(c.Key("client"), 1)
		got = append(got, ok)
	}
	if fmt.Sprint(got) != "[true true false false]" {
		t.Errorf("got %v, want one use for each route", got)
	}
}
