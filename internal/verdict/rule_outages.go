package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// An outage is a place at which lost attempts have displaced served ones. The rule does not ask why they were lost, so it
// also finds the faults that nobody has listed. It needs three things at once:
//
//   - The place serves clearly less than in its worst recent minute, by more than its own fluctuation explains. A
//     stranger cannot cause that by adding traffic. If nearly all attempts end in errors, its last minute counts too.
//   - More attempts are lost than usual, so the clients have not simply gone away.
//   - Visitors are affected: clients that used to be served now lose attempts, or fewer clients are served while new ones
//     fail. So a crawler that reaches missing pages, or leaves just as a botnet arrives, is no outage either.
//
// A quiet or bursty place needs more time for this evidence, so the rule tries windows from 10 s to 10 minutes.
// outage_history.go keeps the counts, outage_statistics.go compares them, outage_reload.go follows the configuration, and
// outage_paging.go decides whom to wake. This file turns their findings into problems. rule_outages_test.go has the
// simulations behind the constants, and docs/internals/status.md the reasons.

// KindOutage is the api.Problem.Kind of an outage.
const KindOutage = "outage"

// Outage describes an outage at one place. The counts are those of its last minute.
type Outage struct {
	Place      stats.Place   `json:"place"`
	Lasted     time.Duration `json:"lasted"`
	Period     time.Duration `json:"period"`
	Served     float64       `json:"served"`
	Lost       float64       `json:"lost"`
	Usual      float64       `json:"usual"`              // served attempts in such a period before the outage
	Cause      stats.Cause   `json:"cause"`              // the most frequent one at its start, unless IsWorse
	IsWorse    bool          `json:"worse,omitempty"`    // Cause is a fault that followed a harmless start
	IsFollowed bool          `json:"followed,omitempty"` // Cause is a redirect to HTTPS, where the visitors were served
	Listener   string        `json:"listener"`
	Routes     []string      `json:"routes,omitempty"` // for a host, the routes that used to serve it
	Change     string        `json:"change,omitempty"`
	Pages      bool          `json:"pages,omitempty"`
}

func (h *History) outages() (all []Outage) {
	for _, places := range []map[string]*placeHistory{h.Places, h.Hosts} {
		for _, p := range places {
			if o := p.Outage; o != nil {
				steps := last(o.Steps, stepsPerMinute)
				t := sumOf(steps)
				cause, pages := p.paging()
				all = append(all, Outage{Place: p.Place, Lasted: h.last.time.Sub(o.Began), Period: time.Duration(len(steps)) * Step,
					Served: t[nServed], Lost: t[nLost], Usual: o.Usual[nServed] * float64(len(steps)),
					Cause: cause.Cause, IsWorse: cause != o.Cause, Listener: cause.Listener, Routes: slices.Clone(p.Routes), Change: o.Change,
					IsFollowed: o.IsFollowed && cause == o.Cause, Pages: pages})
			}
		}
	}
	return all
}

// addOutages adds another node's outages to a list, and sums those at the same place.
func addOutages(all, more []Outage) []Outage {
	positions := make(map[stats.Place]int, len(all))
	for i := range all {
		positions[all[i].Place] = i
	}
	for _, o := range more {
		i, isKnown := positions[o.Place]
		if !isKnown {
			all = append(all, o)
			continue
		}
		sum := &all[i]
		sum.Served, sum.Lost, sum.Usual = sum.Served+o.Served, sum.Lost+o.Lost, sum.Usual+o.Usual
		sum.Pages, sum.IsFollowed = sum.Pages || o.Pages, sum.IsFollowed && o.IsFollowed
		sum.Lasted, sum.Period, sum.Change = max(sum.Lasted, o.Lasted), max(sum.Period, o.Period), cmp.Or(sum.Change, o.Change)
	}
	return all
}

func subjectOf(at stats.Place) api.Subject {
	switch {
	case at.Route != "":
		return routeSubject(at.Route)
	case at.Host != "":
		return api.AboutHost.Named(at.Host)
	}
	return api.AboutListener.Named(at.Listener)
}

// rank orders the places of one fault by how much they tell an operator. A request's route says most, but a handshake has
// none, and its listener covers many hosts with one line.
func rank(at stats.Place) int {
	switch {
	case at.Route != "", at.Listener != "" && at.Kind != stats.RequestAttempts:
		return 0
	case at.Host != "":
		return 1
	}
	return 2
}

func (r *Report) outages() (all []api.Problem) {
	firstWith, explained := map[stats.Cause]api.Subject{}, explanations{}
	for i := range r.Outages {
		explained.add(&r.Outages[i])
	}
	for _, o := range slices.SortedFunc(slices.Values(r.Outages), func(a, b Outage) int {
		return cmp.Or(cmp.Compare(rank(a.Place), rank(b.Place)), cmp.Compare(subjectOf(a.Place), subjectOf(b.Place)))
	}) {
		if explained.covers(&o) {
			continue
		}
		p := api.Problem{Subject: subjectOf(o.Place), Kind: KindOutage, Pages: o.Pages, Listener: o.Listener, Pool: o.Cause.Pool,
			Text: o.describe() + since(o.Change), Do: "lbctl why listener " + o.Listener, PartOf: r.causesOf(&o)}
		if o.Cause.Route != "" {
			p.Do = whyRoute(o.Cause.Route)
		}
		if o.Cause.Status/100 == 3 {
			p.Do = "`curl -IL URL` shows where the redirects lead; if they are intended, let the route `redirect`"
		}
		cause := o.Cause
		if cause.Reason != "" { // an application's own errors may have a different cause on each route
			cause.Route = ""
		}
		firstWith[cause] = cmp.Or(firstWith[cause], p.Subject)
		p.PartOf = append(p.PartOf, firstWith[cause])
		all = append(all, p)
	}
	return all
}

// explanations holds what the outages of requests have in common with wider ones. A value is true if such an outage pages.
type explanations map[explanation]bool

// An explanation has either a cause or a listener.
type explanation struct {
	rank     int
	cause    stats.Cause
	listener string
}

func (e explanations) add(o *Outage) {
	if o.Place.Kind != stats.RequestAttempts {
		return
	}
	for _, key := range []explanation{{rank: rank(o.Place), cause: o.Cause}, {rank: rank(o.Place), listener: o.Listener}} {
		e[key] = e[key] || o.Pages
	}
}

// covers reports whether an outage of a host or listener would only repeat a narrower one. One that pages needs an
// explanation that pages too.
func (e explanations) covers(wider *Outage) bool {
	has := func(key explanation) bool {
		pages, exists := e[key]
		return exists && (pages || !wider.Pages)
	}
	for narrower := range rank(wider.Place) {
		hasListener := wider.Place.Listener != "" && has(explanation{rank: narrower, listener: wider.Place.Listener})
		if wider.Place.Kind == stats.RequestAttempts && (hasListener || has(explanation{rank: narrower, cause: wider.Cause})) {
			return true
		}
	}
	return false
}

// causesOf returns the subjects whose problems would explain an outage.
func (r *Report) causesOf(o *Outage) []api.Subject {
	subjects := []api.Subject{subjectOf(o.Place)}
	if o.Place.Route == "" && o.Place.Kind == stats.RequestAttempts {
		for _, route := range append([]string{cmp.Or(o.Cause.Route, stats.NoRoute)}, o.Routes...) {
			subjects = append(subjects, routeSubject(route))
		}
	}
	if pool := o.Cause.Pool; pool != "" {
		subjects = append(subjects, r.pools[pool].firstRejects, api.AboutPool.Named(pool))
	}
	return subjects
}

func (o *Outage) describe() string {
	text := fmt.Sprintf("has had an outage for %s: ", o.Lasted.Round(time.Second))
	when := "at first"
	if o.IsWorse {
		when = "later"
	}
	if o.Served+o.Lost == 0 && o.Place.Host != "" { // attempts may still arrive: a new worker counts only hosts that it has served
		return text + fmt.Sprintf("no %s were served in the last %s, instead of %.0f; %s, the lost ones mostly %s",
			o.Place.Kind, o.Period, o.Usual, when, o.fate())
	}
	if o.Served+o.Lost == 0 {
		return text + fmt.Sprintf("there were no %s in the last %s; %s, the lost ones mostly %s", o.Place.Kind, o.Period, when, o.fate())
	}
	return text + fmt.Sprintf("%.0f of %.0f %s were served in the last %s, instead of %.0f; %s, the lost ones mostly %s",
		o.Served, o.Served+o.Lost, o.Place.Kind, o.Period, o.Usual, when, o.fate())
}

// fate says what happens to the lost attempts.
func (o *Outage) fate() string {
	c := o.Cause
	text := "got " + c.String()
	switch {
	case o.Place.Kind == stats.HandshakeAttempts:
		return "failed with " + string(c.Reason)
	case c.Status == 101:
		text = "were WebSockets that closed within a second in pool " + c.Pool
	case c.Status == 0 && c.Reason == lb.ClientAbort && c.Pool != "":
		text = "got no response from pool " + c.Pool + " before their clients gave up"
	case c.Reason == lb.ClientAbort && c.Status/100 == 2:
		text = "got only a part of their response from pool " + c.Pool + " before their clients gave up"
	case c.Status == 0 && c.Reason == "":
		text = "were closed without a byte from pool " + c.Pool
	}
	if o.Place.Route == "" && c.Route != "" {
		text += " on " + string(routeSubject(c.Route))
	}
	switch {
	case o.IsFollowed:
		text += ", and their clients were then served with HTTPS"
	case c.Reason == stats.ToHTTPS && o.Pages:
		text += ", and lbd did not see their clients served with HTTPS"
	}
	return text
}
