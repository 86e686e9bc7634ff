package admin

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/verdict"
)

// look is one update of a page. dashboard/app.js has the same type.
type look struct {
	Node      string                 `json:"node"`
	State     shownCell              `json:"state"`
	Facts     string                 `json:"facts"`
	IsSum     bool                   `json:"summed"`
	Problems  []string               `json:"problems"` // commands stand in backticks, and symptoms on lines of their own
	Notes     []string               `json:"notes"`
	Numbers   []headline             `json:"numbers"`
	Listeners []string               `json:"listeners"`
	Remarks   map[string][]shownCell `json:"remarks"` // by the ID of their paragraph
	Tables    map[string]shownTable  `json:"tables"`  // the page hides the section of a missing table
}

type headline struct {
	Title string    `json:"title"`
	Value shownCell `json:"value"`
}

// overview is the same for all pages, and immutable.
type overview struct {
	look   look // without tables
	tables map[string]table
}

func (o *overview) lookFor(s selection) look {
	l := o.look
	l.Tables = map[string]shownTable{}
	for name, t := range o.tables {
		l.Tables[name] = s.of(name, t)
	}
	return l
}

// scene is what an overview is made from.
type scene struct {
	DashboardState
	before  Counters // from a few seconds ago
	seconds float64  // since then; NaN if there are no such counters, so that all rates are unknown
	pools   map[string]*Pool
	// troubles holds the text of each problem and each symptom, which begins with its subject. It is sorted.
	troubles []string
}

func newOverview(now DashboardState, before Counters) *overview {
	s := &scene{DashboardState: now, before: before, seconds: math.NaN(), pools: map[string]*Pool{}}
	if !before.Traffic.Time.IsZero() {
		s.seconds = now.Traffic.Time.Sub(before.Traffic.Time).Seconds()
	}
	for i, p := range now.Status.Pools {
		s.pools[p.Name] = &now.Status.Pools[i]
	}
	for _, p := range now.Status.Problems {
		s.troubles = append(append(s.troubles, string(p.Subject)+" "+p.Text), p.Related...)
	}
	slices.Sort(s.troubles)
	o := &overview{tables: map[string]table{
		"backends": s.backends(), "routes": s.routes(), "hosts": s.hosts(), "exposed": s.exposed(),
		"nodes": s.nodes(), "workers": s.workers(), "events": s.events(),
	}}
	o.look = look{Node: now.Status.Node, State: s.state().shown(nil), Facts: s.facts(), IsSum: now.Status.Summed != nil,
		Problems: s.problems(), Notes: firstOf(now.Status.Notes), Numbers: s.numbers(), Listeners: []string{},
		Remarks: map[string][]shownCell{"fastpath": {{s.fastpath()}}, "store": s.store()}}
	for _, l := range now.Status.Listeners[:min(len(now.Status.Listeners), maxShownRows)] {
		o.look.Listeners = append(o.look.Listeners, l.Name)
	}
	if len(now.Certificates) > 0 {
		o.tables["certificates"] = s.certificates()
	}
	if now.Cache.Memory > 0 {
		o.tables["cache"], o.look.Remarks["cache-memory"] = s.cache(), []shownCell{{s.cacheMemory()}}
	}
	return o
}

func (s *scene) hasProblem(kind api.SubjectKind, name string) bool {
	prefix := string(kind.Named(name)) + " "
	i, _ := slices.BinarySearch(s.troubles, prefix)
	return i < len(s.troubles) && strings.HasPrefix(s.troubles[i], prefix)
}

// state tells an outage, in which some clients get no service, from a problem such as one dead backend.
func (s *scene) state() cell {
	isEmpty := func(p Pool) bool { return p.Usable == 0 && s.hasProblem(api.AboutPool, p.Name) }
	switch status := &s.Status; {
	case slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Pages }), slices.ContainsFunc(status.Pools, isEmpty):
		return textCell("outage").in(bad)
	case status.Degraded():
		return textCell("degraded").in(warn)
	}
	return stateCell(s.Status.Condition())
}

func stateCell(state string) cell {
	switch state {
	case "up", "serving", "witness", "ready":
		return textCell(state).in(good)
	case "down", "dead", "unresponsive", "ejected", "stuck", "withdrawn":
		return textCell(state).in(bad)
	}
	return textCell(state).in(warn)
}

func (s *scene) facts() string {
	status, sum, owner := &s.Status, "", "with lbctl"
	if status.Summed != nil {
		sum = fmt.Sprintf("sum of %d of %d nodes%s · ", len(status.Summed), len(status.Summed)+len(status.Unanswered),
			prefixed(", without ", strings.Join(status.Unanswered, ", ")))
	}
	if status.Owner == "file" {
		owner = "in " + status.File
	}
	return fmt.Sprintf("%slbd %s · generation %s · configured %s · up %s", sum, status.Version, status.Generation, owner,
		timeSpan(s.since(status.Started).value))
}

// prefixed returns "" if text is empty.
func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

func (s *scene) problems() (all []string) {
	for _, p := range s.Status.Problems {
		text := string(p.Subject) + " " + p.Text + prefixed(" → ", withBackticks(p.Do))
		if p.Nodes != nil {
			text = "on " + strings.Join(p.Nodes, ", ") + ": " + text
		}
		all = append(all, text+prefixed("\nalso: ", strings.Join(p.Related, "\nalso: ")))
	}
	return firstOf(all)
}

// withBackticks marks the command in an advice that ends in an unmarked one.
func withBackticks(advice string) string {
	before, command, found := strings.Cut(advice, "lbctl ")
	if !found || strings.Contains(advice, "`") {
		return advice
	}
	return before + "`lbctl " + command + "`"
}

func firstOf(all []string) []string {
	if more := len(all) - maxShownRows; more > 0 {
		return append(all[:maxShownRows:maxShownRows], fmt.Sprintf("%d more: `lbctl status`", more))
	}
	return append([]string{}, all...)
}

func (s *scene) numbers() (all []headline) {
	add := func(title string, c cell, format func(float64) string) {
		all = append(all, headline{title, c.shown(format)})
	}
	f := flow{now: sumOf(s.Traffic.Listeners), before: sumOf(s.before.Traffic.Listeners), seconds: s.seconds}
	add("Requests/s", f.requests(), amount)
	add("4xx/s", f.class("4xx").in(toneIf(f.class("4xx").value > f.requests().value/2, warn)), amount)
	add("Errors/s", f.errors(), amount)
	add("p99", f.percentile(0.99), latency)
	if s.Cache.Memory > 0 {
		add("Cache hits", numberCell((f.now.Cached-f.before.Cached)/(f.now.Cacheable-f.before.Cacheable)), percent)
	}
	add("Connections", numberCell(s.Status.Connections), amount)
	up, isShort := 0, false
	for i := range s.Backends {
		if b := &s.Backends[i]; b.State == "up" {
			up++
		} else if !b.Standby {
			isShort = true
		}
	}
	add("Backends up", partCell(up, len(s.Backends)).in(toneIf(isShort, warn)), nil)
	if nodes := slices.DeleteFunc(slices.Clone(s.Status.Nodes), func(n Node) bool { return n.State == "witness" || n.State == "left" }); len(nodes) > 1 {
		all := len(nodes)
		serving := len(slices.DeleteFunc(nodes, func(n Node) bool { return n.State != "serving" }))
		add("Nodes serving", partCell(serving, all).in(toneIf(serving < all, warn)), nil)
	}
	add("Fast path", textCell(s.Status.Fastpath.Mode).in(toneIf(s.Status.Fastpath.Mode == "off", soft)), nil)
	return all
}

func sumOf(all []TrafficCounters) *TrafficCounters {
	sum := new(TrafficCounters)
	for _, c := range all {
		sum.add(c)
	}
	return sum
}

func (s *scene) fastpath() string {
	f := &s.Status.Fastpath
	var modes []string
	for _, name := range slices.Sorted(maps.Keys(f.Interfaces)) {
		modes = append(modes, name+" "+f.Interfaces[name])
	}
	return "Fast path: " + f.Mode + prefixed(" on ", strings.Join(modes, ", ")) + prefixed(", because ", f.Reason) + prefixed(" · epoch ", f.Epoch)
}

// store describes the quorum and the members of the store of the shared configuration.
func (s *scene) store() []shownCell {
	store := s.Status.Store
	if store == nil {
		return nil
	}
	parts := []shownCell{{"Store: "}, {"no quorum", string(bad)}}
	if store.External {
		parts[0] = shownCell{"External store: "}
	}
	if store.Quorum {
		parts[1] = shownCell{"quorum", string(good)}
	}
	for _, m := range store.Members {
		role := "voter"
		if m.Leader {
			role = "leader"
		} else if m.Learner {
			role = "learner"
		}
		member := shownCell{m.Node + " " + role}
		if !m.Alive {
			member = shownCell{member[0] + " down", string(bad)}
		}
		parts = append(parts, shownCell{" · "}, member)
	}
	return parts
}

func (s *scene) cacheMemory() string {
	c := &s.Cache
	var reasons []string
	for _, r := range c.Reasons[:min(len(c.Reasons), 5)] {
		reasons = append(reasons, r.Reason+" "+amount(r.Requests))
	}
	return fmt.Sprintf("Memory: %s of %s · %s responses · evicted %s%s", byteSize(float64(c.Used)), byteSize(float64(c.Memory)),
		amount(float64(c.Objects)), byteSize(float64(c.EvictedBytes)), prefixed(" · not stored: ", strings.Join(reasons, ", ")))
}

// events lists the newest first. An event that repeats the last one about its subject on its node is only counted.
func (s *scene) events() table {
	t := table{empty: "no events", columns: []column{
		{Title: "Time", format: amount}, textColumn("Node", ""), textColumn("Event", "span"), textColumn("Subject", "wide"), textColumn("Detail", "wide"),
	}}
	type run struct {
		kind, detail string
		row, count   int
	}
	last := map[[2]string]run{}
	for i, e := range slices.Backward(s.Events) {
		detail := e.Detail
		if e.Reason != "" && e.Kind != verdict.ProblemStart && e.Kind != verdict.ProblemEnd { // whose detail says the same
			detail = string(e.Reason) + prefixed(": ", e.Detail)
		}
		r := last[[2]string{e.Node, e.Subject}]
		if r.kind == e.Kind && r.detail == detail {
			r.count++
			t.rows[r.row].cells[4].text = fmt.Sprintf("%s (%d times)", detail, r.count)
		} else {
			r = run{e.Kind, detail, len(t.rows), 1}
			t.rows = append(t.rows, row{key: fmt.Sprint(e.Node, e.Seq, e.Time.Unix()), cells: []cell{{text: clockTime(e.Time), value: float64(i)},
				textCell(cmp.Or(e.Node, s.Status.Node)), textCell(e.Kind), textCell(e.Subject), textCell(detail)}})
		}
		last[[2]string{e.Node, e.Subject}] = r
	}
	return t
}
