package admin

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/verdict"
	"github.com/cirque-lb/lb/internal/words"
)

// look is one update of a page. dashboard/app.js has the same type.
type look struct {
	Node      string                 `json:"node"`
	State     shownCell              `json:"state"`
	Facts     string                 `json:"facts"`
	IsSum     bool                   `json:"summed"`
	Problems  []string               `json:"problems"` // commands stand in backticks, and symptoms on lines of their own
	Keys      []string               `json:"keys"`     // identify the Problems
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

// overview is the same for all pages, and may be used concurrently.
type overview struct {
	look   look // without tables
	tables map[string]table

	scene       *scene
	buildOnce   sync.Once
	overMinutes map[string]table // replace some tables; they are built when a page first wants them
}

// lookFor returns what one page shows. minutes is nil unless the page wants them.
func (o *overview) lookFor(s selection, minutes *LastMinutes) look {
	tables := maps.Clone(o.tables)
	if minutes != nil {
		o.buildOnce.Do(func() { o.overMinutes = o.scene.tablesOver(minutes) })
		maps.Copy(tables, o.overMinutes)
	}
	l := o.look
	l.Tables = map[string]shownTable{}
	for name, t := range tables {
		l.Tables[name] = s.of(name, t)
	}
	return l
}

// scene is what an overview is made from.
type scene struct {
	DashboardState
	before     Counters // from a few seconds ago
	longBefore Counters // only the listeners and the cache, from up to two minutes ago
	gaps       []string // see PeerPoints.gaps

	// newOverview sets the rest.
	seconds float64 // since before; NaN if there are no such counters, so that all rates are unknown
	pools   map[string]*Pool
	// troubles holds the text of each problem and each symptom, which begins with its subject. It is sorted.
	troubles []string
	troubled map[string]int // by pool, the backends that are up but have a problem
}

func newOverview(s *scene) *overview {
	now, before := &s.DashboardState, &s.before
	s.seconds, s.pools, s.troubled = math.NaN(), map[string]*Pool{}, map[string]int{}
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
	for i := range now.Backends {
		if b := &now.Backends[i]; b.State == "up" && s.hasProblem(api.AboutBackend, b.ID) {
			s.troubled[b.Pool]++
		}
	}
	o := &overview{scene: s, tables: map[string]table{
		"backends": s.backends(s.flowsOfKnown(now.Traffic.Backends, before.Traffic.Backends)),
		"routes":   s.routes(s.flows(now.Traffic.Routes, before.Traffic.Routes)),
		"hosts":    s.hosts(s.flows(now.Traffic.Hosts, before.Traffic.Hosts)),
		"exposed":  s.exposed(), "nodes": s.nodes(), "workers": s.workers(), "events": s.events(),
	}}
	o.look = look{Node: now.Status.Node, State: s.state().shown(nil), Facts: s.facts(), IsSum: now.Status.Summed != nil,
		Notes: firstOf(now.Status.Notes), Numbers: s.numbers(), Listeners: []string{},
		Remarks: map[string][]shownCell{"fastpath": {{s.fastpath()}}, "store": s.store(), "gaps": nil}}
	o.look.Problems, o.look.Keys = s.problems()
	if len(s.gaps) > 0 {
		o.look.Remarks["gaps"] = []shownCell{{"The graphs lack the traffic of " + words.SomeOf(s.gaps) + ".", string(warn)}}
	}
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

// deniesService tells an outage, in which some clients get no service, from a problem such as one dead backend.
func (s *scene) deniesService(p api.Problem) bool {
	if p.Subject == "workers" { // the other nodes may take over
		return !slices.ContainsFunc(s.Status.Listeners, func(l Listener) bool { return l.Live > 0 })
	}
	return p.Pages
}

func (s *scene) hasOutage() bool {
	isEmpty := func(p Pool) bool { return p.Usable == 0 && s.hasProblem(api.AboutPool, p.Name) }
	return slices.ContainsFunc(s.Status.Problems, s.deniesService) || slices.ContainsFunc(s.Status.Pools, isEmpty)
}

func (s *scene) state() cell {
	switch {
	case s.hasOutage():
		return textCell("outage").in(bad)
	case s.Status.Degraded():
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

// problems lists outages first.
func (s *scene) problems() (texts, keys []string) {
	isOutage := func(p api.Problem) bool { return s.deniesService(p) || p.Kind == api.KindUnusable }
	outagesFirst := func(a, b api.Problem) int { return compareFalseFirst(isOutage(b), isOutage(a)) }
	for _, p := range slices.SortedStableFunc(slices.Values(s.Status.Problems), outagesFirst) {
		text := string(p.Subject) + " " + p.Text + prefixed(" → ", withBackticks(p.Do))
		if p.Nodes != nil {
			text = "on " + strings.Join(p.Nodes, ", ") + ": " + text
		}
		texts = append(texts, text+prefixed("\nalso: ", strings.Join(p.Related, "\nalso: ")))
		keys = append(keys, string(p.Subject)+" "+cmp.Or(p.Kind, p.Text))
	}
	return firstOf(texts), keys[:min(len(keys), maxShownRows)]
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
	f := s.sumOf(s.Traffic.Listeners, s.before.Traffic.Listeners)
	add("Requests/s", f.requests(), amount)
	add("4xx/s", f.class("4xx").in(toneIf(f.class("4xx").value > f.requests().value/2, warn)), amount)
	add("Errors/s", f.errors(), amount)
	add("p99", f.percentile(0.99), latency)
	if s.Cache.Memory > 0 {
		hits := f.hitRatio()
		if math.IsNaN(hits) {
			hits = s.sumOf(s.Traffic.Listeners, s.longBefore.Traffic.Listeners).hitRatio()
		}
		add("Cache hits", numberCell(hits), percent)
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
	backends := partCell(up, len(s.Backends))
	if isShort || len(s.troubled) > 0 {
		backends.tone = cmp.Or(toneIf(s.hasOutage(), bad), warn)
	}
	add("Backends up", backends, nil)
	if nodes := slices.DeleteFunc(slices.Clone(s.Status.Nodes), func(n Node) bool { return n.State == "witness" || n.State == "left" }); len(nodes) > 1 {
		all := len(nodes)
		serving := len(slices.DeleteFunc(nodes, func(n Node) bool { return n.State != "serving" }))
		add("Nodes serving", partCell(serving, all).in(toneIf(serving < all, warn)), nil)
	}
	add("Fast path", textCell(s.Status.Fastpath.Mode).in(toneIf(s.Status.Fastpath.Mode == "off", soft)), nil)
	return all
}

// sumOf adds up the listeners that both readings have, so that adding or removing one changes no rate.
func (s *scene) sumOf(now, before []TrafficCounters) flow {
	sum, flowOf := flow{now: new(TrafficCounters), before: new(TrafficCounters), seconds: s.seconds}, s.flowsOfKnown(now, before)
	for i := range now {
		if f := flowOf(now[i].Name); f.now.Requests >= f.before.Requests {
			sum.now.add(*f.now)
			sum.before.add(*f.before)
		}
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

// events lists the newest first.
func (s *scene) events() table {
	t := table{empty: "no events", columns: []column{{Title: "Time", Class: "span", format: amount},
		textColumn("Node", ""), textColumn("Event", "span"), textColumn("Subject", "wide"), textColumn("Detail", "wide")}}
	for i, e := range slices.Backward(s.Events) {
		detail := e.Detail
		if e.Reason != "" && e.Kind != verdict.ProblemStart && e.Kind != verdict.ProblemEnd { // whose detail says the same
			detail = string(e.Reason) + prefixed(": ", e.Detail)
		}
		first, _, _ := strings.Cut(e.Node, ",")
		t.rows = append(t.rows, row{key: fmt.Sprint(first, " ", e.Seq), cells: []cell{{text: dateAndTime(e.Time), value: float64(i)},
			textCell(cmp.Or(e.Node, s.Status.Node)), textCell(e.Kind), textCell(e.Subject), textCell(detail)}})
	}
	return t
}
