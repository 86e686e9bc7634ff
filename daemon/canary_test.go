package daemon

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// canary returns the only canary of a node, or the zero value while the node does not respond.
func (s *site) canary() api.Canary {
	status, err := admin.Dial(s.socket()).Status(s.t.Context())
	if err != nil || len(status.Canaries) != 1 {
		return api.Canary{}
	}
	return status.Canaries[0]
}

// canaryResponses sends requests to a node, and counts the responses of the canary.
func (c *cacheCluster) canaryResponses(node, requests int) (n int) {
	for range requests {
		n += strings.Count(text(http.DefaultClient, fmt.Sprintf("http://%s.%d:8080/", c.network, node+1)), "canary")
	}
	return n
}

func TestACanaryContinuesThroughAnUpgradeAndTheDeathOfTheDecidingNode(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestRealDaemon/canary")
	var status atomic.Int32
	status.Store(200)
	next := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "canary", int(status.Load()))
	}))
	defer next.Close()
	c := (&cacheCluster{t: t, size: 10, filters: "request_id",
		target: "split: { app: 3, next: 1 }, promote: { after: 1s, requests: 50, latency: 1000x }",
		pools:  fmt.Sprintf(", next: { backends: [%q] }", next.Listener.Addr())}).start(3)
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]

	served := c.canaryResponses(1, 30) + c.canaryResponses(2, 30)
	if code, text := second.upgradeTo(""); code != 200 {
		t.Fatal(text)
	}
	for _, s := range c.nodes {
		s.until("the node has the counts of all nodes", func() bool {
			got := s.canary()
			return got.Decider == "edge-1" && int(got.Results.Requests) == served && int(got.StableResults.Requests) == 60-served
		})
	}
	c.canaryResponses(2, 400)
	third.until("the canary takes a step", func() bool { return third.canary().Share >= 0.5 })
	if err := third.order("POST", "/v1/canaries/command", `{"pool":"next","action":"restart"}`); err != nil {
		t.Fatal(err)
	}

	first.killSupervisors()
	first.killWorkers()
	status.Store(500)
	third.until("the canary gets no requests", func() bool { return c.canaryResponses(2, 20) == 0 && third.canary().Failed })
	if events := text(second.admin(), "http://lbd/v1/events"); !strings.Contains(events, "gets 0% of the requests: at 25%, 100% of") {
		t.Errorf("no event has the reason: %s", events)
	}
	if code, text := third.upgradeTo(""); code != 200 {
		t.Fatal(text)
	}
	third.until("the upgraded node misses the dead one", func() bool {
		status, _ := admin.Dial(third.socket()).Status(t.Context())
		return slices.Equal(status.Unreachable, []string{"edge-1"})
	})
	first.start()
	first.until("the node that was dead has the rollback", func() bool { return first.canary().Failed && c.canaryResponses(0, 100) == 0 })
}
