package handler

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// ExplainBackend explains the state of a backend.
func (c adminHandler) ExplainBackend(ctx context.Context, id string) (admin.BackendExplanation, error) {
	events, _ := c.parts.Node.Events(0)
	out, err := explainBackend(c.parts.Node.Snapshot(), c.parts.Node.Loads(stats.Loads), c.parts.Node.Reports(), events, id)
	if err != nil {
		return out, err
	}
	for _, e := range c.parts.Node.Config().BackendEdits(ctx, id) {
		out.Audit = append(out.Audit, admin.AuditEntry{Time: e.Time, By: e.By, Method: http.MethodPost, Path: "/v1/backends",
			Subject: "backend " + id, Body: map[string]any{"action": strings.Fields(e.Action)[1]}, Generation: e.Generation.String()})
	}
	return out, nil
}

// maxEvents is the maximum number of events that an explanation lists.
const maxEvents = 20

func explainBackend(
	s *node.Snapshot, stats stats.Stats, reports []api.HealthReport, events []terms.Event, name string,
) (admin.BackendExplanation, error) {
	var id terms.BackendID
	if err := id.UnmarshalText([]byte(name)); err != nil {
		return admin.BackendExplanation{}, err
	}
	out := admin.BackendExplanation{Why: []string{}, Checks: []api.CheckResult{}, Events: []terms.Event{}}
	at := -1
	all := backendsIn(id.Pool, s, stats, reports)
	for i, b := range all {
		// If the operator gave a host name, explain the first backend that the name resolves to.
		if b.ID == name || b.Name != "" && b.Name == id.Address {
			out.Backend, at, id.Address = b, i, b.Address
			break
		}
	}
	if at < 0 {
		for _, b := range withUnused(nil, s) {
			if b.ID == name {
				out.Backend, out.Verdict, out.Why = b, "gets no requests: "+b.Unused, []string{"registered by " + b.RegisteredBy}
				return out, nil
			}
		}
		return out, &admin.Error{Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: "there is no backend " + name,
			Hint: "`lbctl backend list` lists the backends as POOL/ADDRESS"}
	}
	report := reportOf(reports, id)
	out.Checks = append(out.Checks, report.Last...)
	pool := s.Config.Pool(id.Pool)
	choices, _ := backendChoices(pool, all, loadsOf(stats))
	out.Verdict = verdictOn(out.Backend, choices[at])
	out.Why = reasonsOf(out.Backend, pool, report)
	for _, e := range events {
		if concerns(e, id, pool) {
			out.Events = append(out.Events, e)
		}
	}
	out.Events = out.Events[max(0, len(out.Events)-maxEvents):]
	return out, nil
}

func reportOf(reports []api.HealthReport, id terms.BackendID) api.HealthReport {
	for _, r := range reports {
		if r.ID == id {
			return r
		}
	}
	return api.HealthReport{ID: id}
}

// concerns reports whether an event is about a backend. That is the case if the backend is the event's subject, or if
// the event says that discovery added or removed the backend.
func concerns(e terms.Event, id terms.BackendID, p *config.Pool) bool {
	switch e.Subject {
	case id.String():
		return true
	case id.Pool:
		return strings.HasPrefix(e.Kind, "pool.") && strings.Contains(e.Detail+" ", id.Address+" ")
	}
	return p != nil && p.Discover != nil && e.Subject == p.Discover.String()
}

// verdictOn returns a sentence about whether a backend gets requests.
func verdictOn(b admin.Backend, c admin.BackendChoice) string {
	switch {
	case !c.Eligible:
		return "gets no requests: " + c.Why
	case c.Why != b.Health:
		return "gets requests: " + c.Why
	}
	return "gets requests"
}

// reasonsOf lists the reasons for the verdict: the origin of the backend, its health, its
// ejections and its overrides.
func reasonsOf(b admin.Backend, p *config.Pool, r api.HealthReport) []string {
	origin := "configured"
	if b.Discovered && p.Discover != nil {
		origin = "discovered by " + p.Discover.String()
	}
	if b.Registered {
		origin = "registered by " + b.RegisteredBy
	}
	if b.Name != "" {
		origin = "configured as " + b.Name
	}
	why := []string{fmt.Sprintf("%s, with weight %d%s", origin, b.Configured, map[bool]string{true: ", as a backup"}[b.Backup])}
	why = append(why, checkReason(p, r))
	if b.DownFor != nil {
		why = append(why, pathProblem(b).Text)
	}
	if e := b.Ejected; e != nil {
		why = append(why, fmt.Sprintf("ejected%s because its requests fail, from %s until %s (%s), %s in a row",
			byWorkers(e), timeText(e.Since), timeText(e.Until), e.Reason, times(e.Times)))
	}
	if b.Disable {
		why = append(why, "disabled by an operator; requests in progress are aborted")
	}
	if b.SelfDrain == selfDrainApplied {
		why = append(why, fmt.Sprintf("drained at the request of its check; %d requests in progress can finish", b.Active))
	} else if b.Drain {
		why = append(why, fmt.Sprintf("drained by an operator; %d requests in progress can finish", b.Active))
	}
	if b.Weight != b.Configured {
		why = append(why, fmt.Sprintf("an operator changed the weight to %d", b.Weight))
	}
	return why
}

func checkReason(p *config.Pool, r api.HealthReport) string {
	c := p.Check
	if i := slices.IndexFunc(p.Backends, func(b *config.Backend) bool { return b.Address == r.ID.Address }); i >= 0 && c != nil {
		c = c.For(p.Backends[i])
	}
	switch {
	case c == nil:
		return "the pool has no health check, so the backend counts as up"
	case r.ByPeers:
		return fmt.Sprintf("%s other nodes check the backend (%s), and this node uses their result: %s since %s (%s)",
			number(r.PeersUp+r.PeersDown), checkText(c), r.Health, timeText(r.Since), r.Reason)
	case r.Health == terms.Unknown && p.AwaitsCheck():
		return fmt.Sprintf("the health check (%s) has not passed yet, and a new backend gets no traffic until then", checkText(c))
	case len(r.Last) == 0:
		return fmt.Sprintf("the first health check (%s) is not finished, so the backend gets traffic only if no other is up", checkText(c))
	}
	last := "failed"
	if r.Last[0].OK {
		last = "passed"
	}
	text := fmt.Sprintf("the health check (%s) %s %s: %s", checkText(c), last, streak(r.Streak), r.Last[0].Detail)
	if r.Health == terms.Unknown {
		return fmt.Sprintf("%s; until it passes once or fails %d times in a row, the backend gets traffic only if no other is up",
			text, c.Fall)
	}
	text += fmt.Sprintf("; %s since %s", r.Health, timeText(r.Since))
	if r.Reason != "" && r.Reason != r.Last[0].Detail {
		text += " (" + r.Reason + ")"
	}
	if r.Disputed {
		text += fmt.Sprintf("; %d other nodes report the backend as up", r.PeersUp)
	}
	return text
}

func number(n int) string {
	if n == 0 {
		return "the"
	}
	return fmt.Sprint(n)
}

func streak(n int) string {
	if n <= 1 {
		return "last"
	}
	return fmt.Sprintf("the last %d times", n)
}

func times(n int) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

func timeText(t time.Time) string { return t.UTC().Format(time.RFC3339) }
