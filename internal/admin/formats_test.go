package admin

import (
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/internal/verdict"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	endpoints, metrics := map[string]any{}, map[string]any{}
	for _, e := range (&endpointServer{control: newFake()}).endpoints() {
		parts := map[string]any{}
		for _, p := range e.query {
			parts["?"+p.name] = p.kind
		}
		if e.in == (draft{}) {
			e.in = api.Draft{}
		}
		for name, body := range map[string]any{"request": e.in, "response": e.out} {
			if body != nil {
				parts[name] = golden.ExampleOf(body)
			}
		}
		endpoints[e.method+" "+e.path] = parts
	}
	for name, labels := range metricLabels(t) {
		parts := map[string]bool{kindOf(name): true}
		for _, label := range labels {
			parts["label "+label] = true
		}
		metrics[name] = parts
	}
	golden.Check(t,
		golden.Stable("endpoints.json", endpoints),
		golden.Stable("metrics.json", metrics),
		golden.Stable("error-codes.json", golden.Matches(`(Code\w+ += "LB\d+")`, "error.go")),
		golden.JSON[verdict.Report]("reply-recent-traffic.json"),
		golden.JSON[DashboardState]("reply-dashboard-state.json"),
		golden.JSON[Error]("error.json"),
		golden.JSON[AuditEntry]("data-audit.json"),
		golden.JSON[relayedRequest]("call-"+RelayTopic+".json"),
		golden.JSON[relayedResponse]("reply-"+RelayTopic+".json"),
	)
}
