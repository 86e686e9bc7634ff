package admin

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// A cluster's traffic problems cannot be found by looking at each node separately. For example, two failures on each of
// three nodes are too few for any node to report, but six in total are a problem. So the node that is asked for the
// status fetches the other nodes' recent traffic, and judges the total. evidencePath and recentPath exist only for such
// requests between nodes.
const (
	statusPath   = "/v1/status"
	evidencePath = "/verdict/status"
	recentPath   = "/verdict/traffic"
)

// evidence is a node's status together with its recent traffic, which has not been checked for problems yet.
type evidence struct {
	Status Status          `json:"status"`
	Recent *verdict.Report `json:"recent,omitempty"`
}

func (a *endpointServer) verdictEndpoints() []endpoint {
	return []endpoint{
		{method: "GET", path: evidencePath, query: []param{anyNode}, handle: read(a.ownEvidence)},
		{method: "GET", path: recentPath, query: []param{oneNode}, handle: read(a.control.RecentTraffic)},
	}
}

func (a *endpointServer) ownEvidence(ctx context.Context) (evidence, error) {
	s, err := a.control.Status(ctx)
	return evidence{s, s.Recent}, err
}

// ownStatus returns the status of this node alone, including the problems found in its traffic.
func (a *endpointServer) ownStatus(ctx context.Context) (Status, error) {
	e, err := a.ownEvidence(ctx)
	return judge([]answer[evidence]{{node: e.Status.Node, value: e}}, nil), err
}

// judge merges the statuses of several nodes. It adds any problems that it finds in their combined traffic or by
// comparing their clocks.
func judge(all []answer[evidence], unanswered []string) Status {
	s := sumStatus(partOf(all, func(e evidence) Status { return e.Status }), unanswered)
	var reports []*verdict.Report
	var clocks []clockOffset
	for _, a := range all {
		clocks = append(clocks, a.clock)
		if a.value.Recent != nil {
			reports = append(reports, a.value.Recent)
		}
	}
	problems, notes := verdict.Judge(reports...)
	s.Problems = verdict.Fold(slices.Concat(s.Problems, problems, clockProblems(all[0].node, clocks)))
	s.Notes = append(slices.Clip(s.Notes), notes...)
	return s
}

// TrafficOfPeers asks the other live nodes for their recent traffic, and returns the reports that arrive. If every node
// did this, the number of calls would grow quadratically. So only one node asks: the live node whose name sorts first.
// On the others, TrafficOfPeers returns nil.
func TrafficOfPeers(ctx context.Context, o Options) []*verdict.Report {
	a := newAPI(nil, o, everyUser)
	self, others := a.nodes()
	if slices.ContainsFunc(others, func(node string) bool { return node < self && a.isAlive(node) }) {
		return nil
	}
	reports := askLivePeers[verdict.Report](ctx, a, recentPath)
	var all []*verdict.Report
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		for i := range reports[node].Outages {
			reports[node].Outages[i].Pages = false // each node pages only for its own outages
		}
		all = append(all, new(reports[node]))
	}
	return all
}

// sumEvents merges the events of several nodes in time order. If they recorded the start or end of the same problem
// within a minute, that event is listed only once.
func sumEvents(all []answer[[]terms.Event], _ []string) []terms.Event {
	events := []terms.Event{}
	last := map[[2]string]int{}
	for _, e := range byTime(all, func(e *terms.Event) (*string, *time.Time) { return &e.Node, &e.Time }) {
		if e.Kind == verdict.ProblemStart || e.Kind == verdict.ProblemEnd {
			key := verdict.EventKey(e)
			if i, known := last[key]; known && events[i].Kind == e.Kind && e.Time.Sub(events[i].Time) < time.Minute {
				events[i].Node += "," + e.Node
				events[i].Detail = verdict.AddLosses(events[i].Detail, e.Detail)
				continue
			}
			last[key] = len(events)
		}
		events = append(events, e)
	}
	excess := len(events) - maxMerged
	events = slices.DeleteFunc(events, func(e terms.Event) bool { // the oldest routine events are dropped first
		if excess <= 0 || !api.IsRoutine(e) {
			return false
		}
		excess--
		return true
	})
	return events[max(0, excess):]
}
