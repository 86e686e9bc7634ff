package admin

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

// This file builds the dashboard's tables that have rates.

// flow holds two readings of the counters of a listener, backend, route or host.
type flow struct {
	now, before *TrafficCounters
	seconds     float64
	total       *TrafficCounters // since the counters began
}

// flows finds a flow by its name. The rates of an unknown name are unknown.
type flows func(name string) flow

var (
	noCounts = new(TrafficCounters)
	noFlow   = flow{noCounts, noCounts, math.NaN(), noCounts}
)

func indexByName(all []TrafficCounters) map[string]*TrafficCounters {
	index := make(map[string]*TrafficCounters, len(all))
	for i := range all {
		index[all[i].Name] = &all[i]
	}
	return index
}

// flows is for routes and hosts, whose counters appear with their first request.
func (s *scene) flows(now, before []TrafficCounters) flows {
	present, earlier := indexByName(now), indexByName(before)
	return func(name string) flow {
		if c := present[name]; c != nil {
			return flow{c, cmp.Or(earlier[name], noCounts), s.seconds, c}
		}
		return noFlow
	}
}

// flowsOfKnown is for listeners and backends. One that has just been added may have old counts, which are no rate.
func (s *scene) flowsOfKnown(now, before []TrafficCounters) flows {
	flowOf := s.flows(now, before)
	return func(name string) flow {
		f := flowOf(name)
		if f.before == noCounts {
			f.before = f.now
		}
		return f
	}
}

// tablesOver returns the tables whose rates can cover the last minutes.
func (s *scene) tablesOver(m *LastMinutes) map[string]table {
	over := func(totals, counts []TrafficCounters) flows {
		total, recent := indexByName(totals), indexByName(counts)
		return func(name string) flow {
			if total[name] == nil {
				return noFlow
			}
			return flow{cmp.Or(recent[name], noCounts), noCounts, cmp.Or(m.Seconds, math.NaN()), total[name]}
		}
	}
	tables := map[string]table{"backends": s.backends(over(s.Traffic.Backends, m.Backends)),
		"routes": s.routes(over(s.Traffic.Routes, m.Routes)), "hosts": s.hosts(over(s.Traffic.Hosts, m.Hosts))}
	for name, t := range tables {
		t.remark = "rates and latencies of the last " + timeSpan(m.Seconds) + prefixed(", without ", words.SomeOf(m.Unanswered))
		tables[name] = t
	}
	return tables
}

func (f flow) hitRatio() float64 {
	return (f.now.Cached - f.before.Cached) / (f.now.Cacheable - f.before.Cacheable)
}

func (f flow) rate(now, before float64) cell { return numberCell(max(now-before, 0) / f.seconds) }
func (f flow) requests() cell                { return f.rate(f.now.Requests, f.before.Requests) }
func (f flow) class(name string) cell        { return f.rate(f.now.Classes[name], f.before.Classes[name]) }

func (f flow) errors() cell {
	c := f.rate(f.now.Errors, f.before.Errors)
	return c.in(toneIf(c.value > 0, bad))
}

func (f flow) percentile(share float64) cell {
	if seconds, ok := f.now.Latency.Percentile(f.before.Latency, share); ok && !math.IsNaN(f.seconds) {
		return numberCell(seconds)
	}
	return noValue
}

// failingShare is the share of errors from which a row is marked.
const failingShare = 0.1

func (f flow) isFailing() bool { return f.errors().value > failingShare*f.requests().value }

var flowColumns = []column{
	numberColumn("Requests/s", amount), numberColumn("Errors/s", amount), numberColumn("2xx/s", amount), numberColumn("3xx/s", amount),
	numberColumn("4xx/s", amount), numberColumn("5xx/s", amount), numberColumn("p50", latency), numberColumn("p99", latency),
	numberColumn("Total requests", amount), numberColumn("Total errors", amount),
}

// cells returns the given cells, and then those of flowColumns.
func (f flow) cells(first ...cell) []cell {
	class := func(name string, t tone) cell {
		if c := f.class(name); c.value > 0 {
			return c.in(t)
		}
		return f.class(name).in(soft)
	}
	return append(append(make([]cell, 0, len(first)+len(flowColumns)), first...), f.requests(), f.errors(), class("2xx", ""), class("3xx", ""),
		class("4xx", warn), class("5xx", bad), f.percentile(0.5), f.percentile(0.99), numberCell(f.total.Requests), numberCell(f.total.Errors))
}

func partCell(part, all int) cell {
	return cell{text: fmt.Sprint(part, " of ", all), value: float64(part)}
}

func (s *scene) since(t time.Time) cell {
	if t.IsZero() {
		return noValue
	}
	return numberCell(s.Traffic.Time.Sub(t).Seconds())
}

// maxMatchText limits the characters of a route's conditions, so that a route with many hosts leaves room for the others.
const maxMatchText = 80

// routes lists the routes, and then the traffic that belongs to none of them. Routes with the same name share their
// counters, so these stand in a row of their own, above the first of the routes.
func (s *scene) routes(flowOf flows) table {
	t := table{empty: "no route, so every request gets a 404", columns: slices.Concat([]column{numberColumn("#", amount),
		textColumn("Route", "wide"), textColumn("Filters and target", "wide"), numberColumn("Usable", amount)}, flowColumns)}
	sharing := make(map[string]int, len(s.Status.Routes))
	for i := range s.Status.Routes {
		sharing[s.Status.Routes[i].Label]++
	}
	groups, conditions := map[string]int{}, map[string][]string{} // the index of each group's row, and its routes' conditions
	for _, r := range s.Status.Routes {
		f, name, key := flowOf(r.Label), r.Label, r.Label
		if r.Name != "" {
			name = r.Name + ": " + shortened(r.Match, maxMatchText)
		}
		isTroubled := s.hasProblem(api.AboutRoute, r.Label) || s.hasProblem(api.AboutRoute, "'"+r.Label+"'")
		if n := sharing[r.Label]; n > 1 {
			if _, hasRow := groups[key]; !hasRow {
				groups[key] = len(t.rows)
				title := textCell(fmt.Sprintf("%s: all %d routes together", r.Label, n)).in(toneIf(isTroubled, bad))
				t.rows = append(t.rows, row{key: key, isFailing: isTroubled || f.isFailing(), cells: f.cells(noValue, title, cell{}, noValue)})
			}
			group := &t.rows[groups[key]]
			group.hosts, conditions[key] = append(group.hosts, r.Hosts...), append(conditions[key], r.Match)
			f, isTroubled, key = noFlow, false, key+" "+r.Match
		}
		usable := s.usable(r.Target, isTroubled || f.isFailing())
		cells := f.cells(numberCell(r.Index), textCell(name).in(toneIf(isTroubled, bad)),
			textCell(strings.Join(append(slices.Clip(r.Filters), r.Target), " → ")), usable)
		if sharing[r.Label] > 1 {
			cells[len(cells)-2], cells[len(cells)-1] = noValue, noValue
		}
		t.rows = append(t.rows, row{key: key, isFailing: isTroubled || usable.tone == bad || f.isFailing(), cells: cells,
			hidden: r.Match, hosts: r.Hosts})
	}
	for key, i := range groups {
		t.rows[i].hidden = strings.Join(conditions[key], " ")
	}
	special := map[string]string{stats.NoRoute: "requests without a route", stats.Other: "further routes"}
	for _, c := range s.Traffic.Routes {
		if f := flowOf(c.Name); sharing[c.Name] == 0 && (special[c.Name] != "" || f.requests().value > 0) {
			t.rows = append(t.rows, row{key: c.Name, isFailing: f.isFailing(),
				cells: f.cells(noValue, textCell(cmp.Or(special[c.Name], c.Name)).in(soft), cell{}, noValue)})
		}
	}
	return t
}

func shortened(text string, characters int) string {
	if utf8.RuneCountInString(text) <= characters {
		return text
	}
	return fmt.Sprintf("%.*s…", characters, text)
}

// usable counts the usable backends of the pools in a Route.Target. A backend with a problem does not make it green. It makes it
// red only for a route that fails, because the errors of one site give a problem to the backends that all others share.
func (s *scene) usable(target string, routeFails bool) cell {
	kind, names, _ := strings.Cut(target, " ")
	if kind != "pool" && kind != "split" {
		return noValue
	}
	c := cell{tone: good}
	for name := range strings.FieldsSeq(names) {
		name, _, _ = strings.Cut(name, ":")
		p := s.pools[name]
		if p == nil {
			continue
		}
		c.text, c.value = strings.TrimPrefix(c.text+", "+partCell(p.Usable, p.Backends).text, ", "), c.value+float64(p.Usable)
		if p.Usable == 0 || routeFails && p.Usable <= s.troubled[name] {
			c.tone = bad
		} else if (p.Usable < p.Backends || s.troubled[name] > 0) && c.tone != bad {
			c.tone = warn
		}
	}
	return c
}

// hosts are sorted by the number of digits of their total requests, and then by name, so that they seldom change places.
func (s *scene) hosts(flowOf flows) table {
	t := table{empty: "no request yet", columns: slices.Concat([]column{textColumn("Host", "wide")}, flowColumns)}
	special := map[string]string{"*": "hosts that no route names", stats.Other: "further hosts"}
	for _, c := range s.Traffic.Hosts {
		f, name := flowOf(c.Name), textCell(cmp.Or(special[c.Name], c.Name)).in(toneIf(special[c.Name] != "", soft))
		t.rows = append(t.rows, row{key: c.Name, isFailing: s.hasProblem(api.AboutHost, c.Name) || f.isFailing(), cells: f.cells(name),
			hosts: []string{c.Name}})
	}
	digits := func(r row) int { return int(math.Log10(max(r.cells[len(r.cells)-2].value, 1))) }
	slices.SortFunc(t.rows, func(a, b row) int { return cmp.Or(cmp.Compare(digits(b), digits(a)), cmp.Compare(a.key, b.key)) })
	return t
}

func (s *scene) exposed() table {
	t := table{empty: "no listener", columns: slices.Concat([]column{textColumn("Listener", ""), textColumn("Address", "span"),
		textColumn("Protocol", ""), numberColumn("Ready", amount), numberColumn("Connections", amount)},
		flowColumns[:len(flowColumns)-1], // the total of errors would leave no room for the bytes
		[]column{numberColumn("In/s", byteSize), numberColumn("Out/s", byteSize)})}
	flowOf := s.flowsOfKnown(s.Traffic.Listeners, s.before.Traffic.Listeners)
	for _, l := range s.Status.Listeners {
		f, ready, bind := flowOf(l.Name), partCell(l.Live, l.Slots).in(toneIf(l.Live < l.Slots, bad)), l.Bind
		if l.Drain == "draining" {
			ready = stateCell(l.Drain)
		} else if l.Drain != "" {
			ready = stateCell("drained")
		}
		if l.Scope == "vip" {
			bind += " (VIP)"
		}
		cells := f.cells(textCell(l.Name), textCell(bind), textCell(l.Protocol), ready, numberCell(l.Connections))
		t.rows = append(t.rows, row{key: "listener " + l.Name, isFailing: s.hasProblem(api.AboutListener, l.Name) || f.isFailing(),
			cells: append(cells[:len(cells)-1], f.rate(f.now.BytesIn, f.before.BytesIn), f.rate(f.now.BytesOut, f.before.BytesOut))})
	}
	for _, v := range s.Status.Services {
		cells := slices.Repeat([]cell{noValue}, len(t.columns))
		copy(cells, []cell{textCell(v.Name), textCell(v.Bind), textCell(v.Protocol + ", " + v.Forward),
			partCell(v.Usable, v.Backends).in(toneIf(v.Usable == 0, bad))})
		t.rows = append(t.rows, row{key: "service " + v.Name, isFailing: v.Usable == 0 || s.hasProblem(api.AboutService, v.Name), cells: cells})
	}
	return t
}

// backends lists the failing ones first, then those that are out of service for another reason, and standbys last.
func (s *scene) backends(flowOf flows) table {
	t := table{empty: "no backend", columns: []column{textColumn("Backend", "wide"), textColumn("State", ""), textColumn("Reason", "wide"),
		numberColumn("Since", timeSpan), numberColumn("Weight", amount), numberColumn("Active", amount), numberColumn("Requests/s", amount),
		numberColumn("Errors/s", amount), numberColumn("p99", latency), textColumn("Total failures", "span")}}
	var failing, resting, standbys []row
	up := make([]row, 0, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		f, name, weight := flowOf(b.ID), b.ID, numberCell(b.Weight)
		if b.Backup {
			name += " (backup)"
		}
		if b.Weight != b.Configured {
			weight.text = fmt.Sprintf("%d (configured %d)", b.Weight, b.Configured)
		}
		isTroubled := s.hasProblem(api.AboutBackend, b.ID)
		state := backendState(b, isTroubled)
		why, since := s.reasonOf(b)
		r := row{key: b.ID, isFailing: !b.Standby && (state.tone == bad || isTroubled), cells: []cell{textCell(name), state, textCell(why),
			s.since(since), weight, numberCell(b.Active), f.requests(), f.errors(), f.percentile(0.99), textCell(mainFailures(b.Reasons))}}
		switch {
		case b.Standby:
			standbys = append(standbys, r)
		case r.isFailing:
			failing = append(failing, r)
		case b.State == "up":
			up = append(up, r)
		default:
			resting = append(resting, r)
		}
	}
	t.rows = slices.Concat(failing, resting, up, standbys)
	return t
}

func backendState(b *Backend, isTroubled bool) cell {
	c := stateCell(b.State)
	switch {
	case b.Standby && b.State == "down":
		return textCell("standby").in(soft)
	case b.Health == "down" && b.State != "down":
		c = textCell(b.State + ", down").in(bad)
	case b.State == "up" && (b.Elsewhere != nil || isTroubled):
		c.tone = warn
	}
	for _, state := range slices.Sorted(maps.Keys(b.Elsewhere)) {
		c.text += "; " + state + " on " + strings.Join(b.Elsewhere[state], ", ")
	}
	return c
}

// reasonOf says why and since when a backend has its state. The time is zero if it is unknown.
func (s *scene) reasonOf(b *Backend) (string, time.Time) {
	switch e := b.Ejected; {
	case b.State == "removed":
		return "no longer configured, and finishes its requests", time.Time{}
	case b.Disable:
		return "disabled by an operator", time.Time{}
	case b.SelfDrain == "applied":
		return "drained by its check: " + b.Check, b.DrainedSince
	case b.Drain:
		return "drained by an operator", b.DrainedSince
	case e != nil:
		return fmt.Sprintf("%s, ejected by %d of %d workers until %s", e.Reason, e.Workers, e.Of, clockTime(e.Until)), e.Since
	case b.Check != "":
		return b.Check, b.Since
	case s.pools[b.Pool] != nil && s.pools[b.Pool].Check != "":
		return "no health check is finished yet", b.Since
	}
	return "the pool has no health check", b.Since
}

func mainFailures(counts map[lb.Reason]uint64) string {
	if len(counts) == 0 {
		return ""
	}
	var lines []string
	byCount := func(a, b lb.Reason) int { return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b)) }
	for _, reason := range slices.SortedFunc(maps.Keys(counts), byCount)[:min(len(counts), 2)] {
		lines = append(lines, amount(float64(counts[reason]))+" "+string(reason))
	}
	return strings.Join(lines, "\n")
}

// cache has the rates by result. Saved requests have caused none to a backend.
func (s *scene) cache() table {
	t := table{empty: "no request yet", columns: []column{textColumn("Listener", ""), textColumn("Pool", ""), numberColumn("Hit ratio", percent),
		numberColumn("Saved/s", amount), numberColumn("Refreshed/s", amount), numberColumn("Misses/s", amount),
		numberColumn("Passed/s", amount), numberColumn("Bytes saved/s", byteSize)}}
	earlier, oldest := map[string]CacheTraffic{}, map[string]CacheTraffic{}
	for _, c := range s.before.Cache.Traffic {
		earlier[c.Listener+" "+c.Pool] = c
	}
	for _, c := range s.longBefore.Cache.Traffic {
		oldest[c.Listener+" "+c.Pool] = c
	}
	rates := func(now, before map[string]float64) (byResult map[string]float64, saved, all float64) {
		byResult = map[string]float64{}
		for result, n := range now {
			byResult[result] = max(n-before[result], 0) / s.seconds
			all += byResult[result]
			if stats.SavesRequest(result) {
				saved += byResult[result]
			}
		}
		return byResult, saved, all
	}
	for _, c := range s.Cache.Traffic {
		key := c.Listener + " " + c.Pool
		requests, saved, all := rates(c.Requests, earlier[key].Requests)
		ratio := saved / all
		if all == 0 {
			_, savedBefore, allBefore := rates(c.Requests, oldest[key].Requests)
			ratio = savedBefore / allBefore
		}
		_, savedBytes, _ := rates(c.Bytes, earlier[key].Bytes)
		t.rows = append(t.rows, row{key: key, cells: []cell{textCell(c.Listener), textCell(c.Pool), numberCell(ratio), numberCell(saved),
			numberCell(requests["refreshed"]), numberCell(requests["miss"]), numberCell(requests["pass"]), numberCell(savedBytes)}})
	}
	return t
}
