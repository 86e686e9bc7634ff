package verdict

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// Configured adapts the places to a new configuration. before is the previous one, or nil at a start.
//
// A route whose label an edit has changed keeps its history. Places that the operator has closed on purpose are forgotten,
// which ends their outages: routes that are gone, or now use respond or redirect, hosts that have got such a route, and
// listeners that are gone. The hosts and listeners of a closed route begin a new history, because its visitors will now
// fail there. That includes their handshakes, because a site's certificate often goes with it.
func (h *History) Configured(before, after *config.Config) {
	was, is := indexRoutes(cmp.Or(before, new(config.Config))), indexRoutes(after)
	closedHosts, closedRoutes, renamed := map[string]bool{}, map[string]bool{}, map[string]string{}
	for _, p := range h.Hosts {
		// A route that exempts some clients is a maintenance page only when it is new. Otherwise it guards an internal site.
		r := is.closing(p.Place.Host)
		closedHosts[p.Place.Host] = r != nil && (len(r.Match.Not) == 0 || before != nil && was.closing(p.Place.Host) == nil)
	}
	if before != nil {
		h.forgetLeftovers(was, is)
	}
	orphans := map[string]bool{} // apart from closedHosts, so that one route's fate does not depend on another's
	for label, hosts := range h.hostsByRoute() {
		hasOpenHost := len(hosts) == 0 || slices.ContainsFunc(hosts, func(p *placeHistory) bool { return !closedHosts[p.Place.Host] })
		if hasOpenHost && is.serving[label] != nil {
			continue
		}
		if old := was.serving[label]; hasOpenHost && old != nil {
			if heir := follow(old, hosts, was, is); heir != nil {
				renamed[label] = heir.Label()
				continue
			}
		}
		closedRoutes[label] = true
		for _, p := range hosts {
			orphans[p.Place.Host] = orphans[p.Place.Host] || slices.Contains(p.Routes, label)
		}
	}
	for label, old := range was.serving { // a route that has served nothing has no place, but it may have errors
		if is.serving[label] == nil && !closedRoutes[label] && renamed[label] == "" {
			if heir := follow(old, nil, was, is); heir != nil {
				renamed[label] = heir.Label()
			}
		}
	}
	h.renameCounts(renamed)
	h.markGone(after)
	h.noteNamedHosts(is)
	h.retire(renamed, was, is)
	h.renameRoutes(renamed)
	maps.DeleteFunc(h.Hosts, func(_ string, p *placeHistory) bool { return closedHosts[p.Place.Host] || orphans[p.Place.Host] })
	maps.DeleteFunc(h.Places, func(_ string, p *placeHistory) bool {
		if at := p.Place; at.Listener != "" {
			return after.Listener(at.Listener) == nil || at.Kind != stats.ConnectionAttempts && len(closedRoutes) > 0
		}
		return closedRoutes[p.Place.Route]
	})
}

// noteNamedHosts remembers the hosts that the routes name, because no client can have invented these.
func (h *History) noteNamedHosts(is routeIndex) {
	h.namedHosts = make(map[string]bool, len(is.byHost))
	for host := range is.byHost {
		h.namedHosts[host] = true
	}
	for _, p := range h.Hosts {
		if p.Outage != nil && h.namedHosts[p.Place.Host] {
			p.Outage.MayBeInvented = false
		}
	}
}

// forgetLeftovers removes the routes that serve in neither configuration. This edit has not closed them, so they must not
// take their hosts and listeners with them.
func (h *History) forgetLeftovers(was, is routeIndex) {
	isLeftover := func(label string) bool { return label != "" && was.serving[label] == nil && is.serving[label] == nil }
	maps.DeleteFunc(h.Places, func(_ string, p *placeHistory) bool { return isLeftover(p.Place.Route) })
	for _, p := range h.Hosts {
		p.Routes = slices.DeleteFunc(p.Routes, isLeftover)
	}
}

// A retiredLabel belongs to a route that no longer serves under it. Counts still arrive for it, because workers are read only
// once in a step, and a request keeps the label with which it began. They must not bring the route back, because a start cannot
// tell it from a route that was removed while lbd was down.
type retiredLabel struct {
	heir string // the route's new label, or "" if it is closed
	age  int    // in steps; the label is forgotten after an hour
}

// retire notes the labels that an edit has ended. renamed has the new labels by the old ones.
func (h *History) retire(renamed map[string]string, was, is routeIndex) {
	all := map[string]*retiredLabel{}
	for label, r := range h.retired {
		if is.serving[label] != nil {
			continue
		}
		if is.serving[r.heir] == nil {
			r.heir = renamed[r.heir]
		}
		all[label] = r
	}
	for label := range was.serving {
		if is.serving[label] == nil {
			all[label] = &retiredLabel{heir: renamed[label]}
		}
	}
	for _, route := range is.routes {
		if r := all[route.Label()]; r != nil {
			r.heir = "" // the label now counts the requests of a route that responds or redirects
		}
	}
	h.retired = all
}

// hostsByRoute returns the hosts that each route with a history has served.
func (h *History) hostsByRoute() map[string][]*placeHistory {
	all := map[string][]*placeHistory{}
	for _, p := range h.Places {
		if p.Place.Route != "" {
			all[p.Place.Route] = nil
		}
	}
	for _, p := range h.Hosts {
		for _, label := range p.Routes {
			if hosts, ok := all[label]; ok {
				all[label] = append(hosts, p)
			}
		}
	}
	return all
}

// follow passes the hosts of a route whose label is gone to the routes that now serve them. If one new route gets them all,
// it also inherits the route's history, and follow returns it.
func follow(old *config.Route, hosts []*placeHistory, was, is routeIndex) *config.Route {
	var heirs []*config.Route
	for _, p := range hosts {
		heir := is.heirOf(old, p.Place.Host, was)
		if heir != nil {
			p.renameRoutes(map[string]string{old.Label(): heir.Label()})
		}
		heirs = append(heirs, heir)
	}
	if len(hosts) == 0 { // the route has served nothing, or the table of hosts is full
		for _, s := range selectorsOf(old) {
			heirs = append(heirs, is.heirOf(old, s.host, was))
		}
	}
	heirs = slices.Compact(heirs)
	if len(heirs) > 1 || heirs[0] == nil || was.serving[heirs[0].Label()] != nil {
		return nil
	}
	return heirs[0]
}

// renameCounts moves the requests, failures and edits of routes to their new labels, which may have counts already.
func (h *History) renameCounts(renamed map[string]string) {
	for _, old := range sortedKeys(renamed) {
		if route := h.Routes[old]; route != nil {
			heir := entry(h.Routes, renamed[old])
			heir.Requests.merge(route.Requests)
			heir.Served.merge(route.Served)
			heir.Displacing.merge(route.Displacing)
			delete(h.Routes, old)
		}
		if edit := h.Edits[old]; edit != nil {
			h.Edits[renamed[old]] = edit
			delete(h.Edits, old)
		}
	}
	byCause := make(map[stats.Cause]*failureHistory, len(h.Failures))
	h.Failures = slices.DeleteFunc(h.Failures, func(f *failureHistory) bool {
		f.Cause.Route = cmp.Or(renamed[f.Cause.Route], f.Cause.Route)
		if first := byCause[f.Cause]; first != nil {
			first.Counts.merge(f.Counts)
			return true
		}
		byCause[f.Cause] = f
		return false
	})
}

// renameLatencies moves the latencies that a window has under old labels to the new ones.
func (h *History) renameLatencies(w *Window) {
	for old, r := range h.retired {
		if l, exists := w.Latency[old]; exists && r.heir != "" {
			heir := w.Latency[r.heir]
			w.Latency[r.heir] = Latency{heir.Now.Add(l.Now), heir.Usual.Add(l.Usual)}
			delete(w.Latency, old)
		}
	}
}

// markGone marks the labels that a configuration lacks. Their counts stay, because they show if an edit has cost requests.
func (h *History) markGone(c *config.Config) {
	for _, route := range h.Routes {
		route.IsGone = true
	}
	for _, r := range c.Routes {
		if route := h.Routes[r.Label()]; route != nil {
			route.IsGone = false
		}
	}
}

// currentLabel returns the label under which a route's late counts belong.
func (h *History) currentLabel(label string) string {
	if r := h.retired[label]; r != nil {
		return cmp.Or(r.heir, label)
	}
	return label
}

// renameRoutes gives routes their new labels. renamed has them by the old ones.
func (h *History) renameRoutes(renamed map[string]string) {
	all := make(map[string]*placeHistory, len(h.Places))
	for _, oldKey := range sortedKeys(h.Places) {
		p := h.Places[oldKey]
		p.renameRoutes(renamed)
		// The heir may have begun a history of its own since the reload.
		if key := placeKey(p.Place); all[key] == nil || len(all[key].Steps) < len(p.Steps) {
			all[key] = p
		}
	}
	h.Places = all
}

func (p *placeHistory) renameRoutes(renamed map[string]string) {
	labels := []*string{&p.Place.Route}
	for i := range p.Routes {
		labels = append(labels, &p.Routes[i])
	}
	for i := range p.Causes {
		labels = append(labels, &p.Causes[i].Cause.Route)
	}
	for o := p.Outage; o != nil; o = o.worse() {
		labels = append(labels, &o.Cause.Cause.Route)
	}
	for _, label := range labels {
		*label = cmp.Or(renamed[*label], *label)
	}
	slices.Sort(p.Routes)
	p.Routes = slices.Compact(p.Routes) // the heir may have served the host already
}

// A routeIndex finds the routes of a configuration by label and by host.
type routeIndex struct {
	routes  []*config.Route
	serving map[string]*config.Route // by label; without the routes that use respond or redirect
	byHost  map[string][]int         // positions, by each host as it is written; "" for routes that match any host
	keys    map[*config.Route]string // see conditions
}

// anyExpression is the key in routeIndex.byHost of all serving routes that match hosts by a regular expression.
const anyExpression = "~"

func indexRoutes(c *config.Config) routeIndex {
	x := routeIndex{c.Routes, map[string]*config.Route{}, map[string][]int{}, map[*config.Route]string{}}
	for i, r := range c.Routes {
		if serves(r) {
			x.serving[r.Label()] = r
		}
		if len(r.Match.Host) == 0 {
			x.byHost[""] = append(x.byHost[""], i)
		}
		for _, host := range r.Match.Host {
			x.byHost[strings.ToLower(host)] = append(x.byHost[strings.ToLower(host)], i)
			if strings.HasPrefix(host, "~") && serves(r) {
				x.byHost[anyExpression] = append(x.byHost[anyExpression], i)
			}
		}
	}
	return x
}

func serves(r *config.Route) bool { return r.Respond == nil && r.Redirect == nil }

// withHosts returns the routes that name one of these hosts, in the order in which they are matched.
func (x routeIndex) withHosts(hosts []string) (routes []*config.Route) {
	var positions []int
	for _, host := range hosts {
		positions = append(positions, x.byHost[strings.ToLower(host)]...)
	}
	slices.Sort(positions)
	for _, i := range positions {
		routes = append(routes, x.routes[i])
	}
	return routes
}

// heirOf returns the route that has taken over a host from an old route, or nil. An edit keeps the route's pool or its other
// conditions. A route that existed before must have both, or else the old route was simply removed.
func (x routeIndex) heirOf(old *config.Route, host string, was routeIndex) *config.Route {
	expressions := slices.DeleteFunc(slices.Clone(old.Match.Host), func(h string) bool { return !strings.HasPrefix(h, "~") })
	conditions := conditionsOf(old.Match)
	var likely *config.Route
	for _, r := range x.withHosts(append(config.WiderHosts(host), expressions...)) {
		isNew, hasPool := was.serving[r.Label()] == nil, r.Pool == old.Pool
		if !serves(r) || !isNew && !hasPool {
			continue
		}
		switch isAlike := x.conditions(r) == conditions; {
		case isAlike && likely == nil, isAlike && isNew && hasPool:
			return r
		case isNew && hasPool && likely == nil:
			likely = r // unless a better one follows: the routes for several paths of a pool may be renamed at once
		}
	}
	return likely
}

// conditions remembers the results of conditionsOf, because one edit may compare thousands of routes with each other.
func (x routeIndex) conditions(r *config.Route) string {
	if _, isKnown := x.keys[r]; !isKnown {
		x.keys[r] = conditionsOf(r.Match)
	}
	return x.keys[r]
}

// closing returns the route that sends all requests for a host to respond or redirect, or nil. It may exempt some clients,
// as a maintenance page does.
func (x routeIndex) closing(host string) *config.Route {
	always := conditionsOf(config.Match{})
	for _, r := range x.withHosts(append(config.WiderHosts(host), anyExpression)) {
		if serves(r) {
			return nil
		}
		m := r.Match
		m.Not = slices.DeleteFunc(slices.Clone(m.Not), func(c config.Conditions) bool { return len(c.Client) > 0 })
		if conditionsOf(m) == always {
			return r
		}
	}
	return nil
}

// ForgetPlaces ends all outages, and forgets what is usual. Call it while the node takes no traffic, because it would
// never see service return.
func (h *History) ForgetPlaces() {
	h.Places, h.Hosts, h.Age = map[string]*placeHistory{}, map[string]*placeHistory{}, 0
}
