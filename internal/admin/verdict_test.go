package admin

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// quietNode has failed the only request that it has had.
type quietNode struct {
	*fake
	name string
}

func (n quietNode) RecentTraffic(context.Context) (*verdict.Report, error) {
	return &verdict.Report{Node: n.name, Routes: map[string]verdict.Route{"wiki": {Requests: verdict.Counts{1}}},
		Failures: []verdict.Failure{{Cause: stats.Cause{Route: "wiki", Status: 502}, Counts: verdict.Counts{1}}}}, nil
}

func (n quietNode) Status(ctx context.Context) (Status, error) {
	recent, err := n.RecentTraffic(ctx)
	return Status{Node: n.name, Recent: recent}, err
}

func TestTheStatusJudgesTheSumOfTheNodes(t *testing.T) {
	m, _, _ := startMembers(t)
	o := Options{Cluster: m}
	for name := range m.handlers {
		m.handlers[name] = Relay(t.Context(), quietNode{newFake(), name}, o)
	}
	c := dialHandler(t, ReadOnlyHandler(quietNode{newFake(), "a"}, o))
	if s, err := c.Status(t.Context()); err != nil || s.Degraded() {
		t.Errorf("one node has %+v, %v", s.Problems, err)
	}
	s, err := c.On(AllNodes, nil).Status(t.Context())
	if err != nil || len(s.Problems) != 1 || !strings.Contains(s.Problems[0].Text, "3 of 3") ||
		!slices.Equal(s.Problems[0].Nodes, []string{"a", "b", "c"}) {
		t.Errorf("the cluster has %+v, %v", s.Problems, err)
	}
	if reports := TrafficOfPeers(t.Context(), o); len(reports) != 2 || reports[1].Node != "c" {
		t.Errorf("the first node got the reports %+v", reports)
	}
	if all, err := c.On(AllNodes, nil).FailedRequests(t.Context()); err == nil {
		t.Errorf("the read-only socket lists %+v", all)
	}
}

func TestTheEventsOfAClusterHaveEachProblemOnceDespiteAWrongClock(t *testing.T) {
	const ahead = 2 * time.Hour
	event := func(kind string, at time.Duration) terms.Event {
		return terms.Event{Time: time.Unix(0, 0).Add(at), Kind: kind, Subject: "route shop", Reason: "errors"}
	}
	got := sumEvents([]answer[[]terms.Event]{
		{"a", []terms.Event{event(verdict.ProblemStart, 0), event(verdict.ProblemEnd, time.Minute)}, clockOffset{}},
		{"b", []terms.Event{event(verdict.ProblemStart, ahead+5*time.Second)}, clockOffset{"b", ahead, ahead}},
	}, nil)
	if len(got) != 2 || got[0].Node != "a,b" || got[1].Kind != verdict.ProblemEnd {
		t.Errorf("got %+v", got)
	}
}
