package proxy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/cirque-lb/lb"
)

func TestMetricNamesPassPromlint(t *testing.T) {
	t.Parallel()
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.engine.CloseLoops()
	o := typicalOutcome()
	o.Reason, o.Generated = lb.NoRoute, true
	p.engine.Threads[0].Tally.Request(o)
	p.engine.Threads[0].Tally.Retry(lb.ConnectFailed)
	p.engine.Threads[0].Tally.FilterPanic("headers")
	var text strings.Builder
	seen := map[string]bool{}
	for _, s := range p.Stats().Samples {
		kind := "counter"
		switch {
		case s.Gauge:
			kind = "gauge"
		case len(s.Buckets) > 0:
			kind = "histogram"
		}
		if !seen[string(s.Name)] {
			seen[string(s.Name)] = true
			fmt.Fprintf(&text, "# HELP %s x\n# TYPE %s %s\n", s.Name, s.Name, kind)
		}
		if kind == "histogram" {
			fmt.Fprintf(&text, "%s_bucket{le=\"+Inf\"} %d\n%s_sum %v\n%s_count %d\n", s.Name, s.Count, s.Name, s.Value, s.Name, s.Count)
			continue
		}
		for i := 0; i < len(s.Labels); i += 2 {
			if s.Labels[i] == "" || strings.ToLower(s.Labels[i]) != s.Labels[i] {
				t.Errorf("%s has label %q", s.Name, s.Labels[i])
			}
		}
		fmt.Fprintf(&text, "%s{n=\"%d\"} %v\n", s.Name, text.Len(), s.Value)
	}
	problems, err := promlint.New(strings.NewReader(text.String())).Lint()
	if err != nil || len(problems) > 0 || len(seen) < 10 {
		t.Errorf("%v, %v in\n%s", err, problems, text.String())
	}
}
