package admin

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// This file builds the dashboard's tables that have rates.

// flow holds two readings of the counters of a listener, backend, route or host.
type flow struct {
	now, before *TrafficCounters
	seconds     float64
}

// flows returns a function that finds a flow by its name. The rates of an unknown name are unknown.
func (s *scene) flows(now, before []TrafficCounters) func(name string) flow {
	none := new(TrafficCounters)
	all := make(map[string]flow, len(now))
	for i := range now {
		all[now[i].Name] = flow{&now[i], none, s.seconds}
	}
	for i := range before {
		if f, ok := all[before[i].Name]; ok {
			all[before[i].Name] = flow{f.now, &before[i], s.seconds}
		}
	}
	return func(name string) flow {
		if f, ok := all[name]; ok {
			return f
		}
		return flow{none, none, math.NaN()}
	}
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
	numberColumn("Requests", amount),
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
		class("4xx", warn), class("5xx", bad), f.percentile(0.5), f.percentile(0.99), numberCell(f.now.Requests))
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

// routes lists the routes, and then the traffic that belongs to none of them.
func (s *scene) routes() table {
	t := table{empty: "no route, so every request gets a 404", columns: slices.Concat([]column{numberColumn("#", amount),
		textColumn("Route", "wide"), textColumn("Filters and target", "wide"), numberColumn("Usable", amount)}, flowColumns)}
	flowOf, isListed := s.flows(s.Traffic.Routes, s.before.Traffic.Routes), make(map[string]bool, len(s.Status.Routes))
	for _, r := range s.Status.Routes {
		isListed[r.Label] = true
		f, usable, name := flowOf(r.Label), s.usable(r.Target), r.Label
		if r.Name != "" {
			name = r.Name + ": " + r.Match
		}
		isTroubled := s.hasProblem(api.AboutRoute, r.Label) || s.hasProblem(api.AboutRoute, "'"+r.Label+"'")
		t.rows = append(t.rows, row{fmt.Sprint(r.Index), isTroubled || usable.tone == bad || f.isFailing(), f.cells(numberCell(r.Index),
			textCell(name).in(toneIf(isTroubled, bad)), textCell(strings.Join(append(slices.Clip(r.Filters), r.Target), " → ")), usable)})
	}
	special := map[string]string{stats.NoRoute: "requests without a route", stats.Other: "further routes"}
	for _, c := range s.Traffic.Routes {
		if f := flowOf(c.Name); !isListed[c.Name] && (special[c.Name] != "" || f.requests().value > 0) {
			t.rows = append(t.rows, row{c.Name, f.isFailing(), f.cells(noValue, textCell(cmp.Or(special[c.Name], c.Name)).in(soft), cell{}, noValue)})
		}
	}
	return t
}

// usable counts the usable backends of the pools in a Route.Target.
func (s *scene) usable(target string) cell {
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
		if p.Usable == 0 {
			c.tone = bad
		} else if p.Usable < p.Backends && c.tone != bad {
			c.tone = warn
		}
	}
	return c
}

// hosts are in the order of their total requests, which changes far less often than that of their rates.
func (s *scene) hosts() table {
	t := table{empty: "no request yet", columns: slices.Concat([]column{textColumn("Host", "wide")}, flowColumns)}
	flowOf := s.flows(s.Traffic.Hosts, s.before.Traffic.Hosts)
	special := map[string]string{"*": "hosts that no route names", stats.Other: "further hosts"}
	for _, c := range s.Traffic.Hosts {
		f, name := flowOf(c.Name), textCell(cmp.Or(special[c.Name], c.Name)).in(toneIf(special[c.Name] != "", soft))
		t.rows = append(t.rows, row{c.Name, s.hasProblem(api.AboutHost, c.Name) || f.isFailing(), f.cells(name)})
	}
	total := len(t.columns) - 1
	slices.SortStableFunc(t.rows, func(a, b row) int { return cmp.Compare(b.cells[total].value, a.cells[total].value) })
	return t
}

func (s *scene) exposed() table {
	t := table{empty: "no listener", columns: slices.Concat([]column{textColumn("Listener", ""), textColumn("Address", "span"),
		textColumn("Protocol", ""), numberColumn("Ready", amount), numberColumn("Connections", amount)}, flowColumns,
		[]column{numberColumn("In/s", byteSize), numberColumn("Out/s", byteSize)})}
	flowOf := s.flows(s.Traffic.Listeners, s.before.Traffic.Listeners)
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
		if l.Protocol == "tcp" || l.Protocol == "tls" { // a connection has no latency
			f.now = new(*f.now)
			f.now.Latency = nil
		}
		cells := f.cells(textCell(l.Name), textCell(bind), textCell(l.Protocol), ready, numberCell(l.Connections))
		t.rows = append(t.rows, row{"listener " + l.Name, s.hasProblem(api.AboutListener, l.Name) || f.isFailing(),
			append(cells, f.rate(f.now.BytesIn, f.before.BytesIn), f.rate(f.now.BytesOut, f.before.BytesOut))})
	}
	for _, v := range s.Status.Services {
		cells := slices.Repeat([]cell{noValue}, len(t.columns))
		copy(cells, []cell{textCell(v.Name), textCell(v.Bind), textCell(v.Protocol + ", " + v.Forward),
			partCell(v.Usable, v.Backends).in(toneIf(v.Usable == 0, bad))})
		t.rows = append(t.rows, row{"service " + v.Name, v.Usable == 0 || s.hasProblem(api.AboutService, v.Name), cells})
	}
	return t
}

// backends lists the failing ones first, then those that are out of service for another reason, and standbys last.
func (s *scene) backends() table {
	t := table{empty: "no backend", columns: []column{textColumn("Backend", "wide"), textColumn("State", ""), textColumn("Reason", "wide"),
		numberColumn("Since", timeSpan), numberColumn("Weight", amount), numberColumn("Active", amount), numberColumn("Requests/s", amount),
		numberColumn("Errors/s", amount), numberColumn("p99", latency), textColumn("Failures", "span")}}
	flowOf := s.flows(s.Traffic.Backends, s.before.Traffic.Backends)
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
		r := row{b.ID, !b.Standby && (state.tone == bad || isTroubled), []cell{textCell(name), state, textCell(why), s.since(since), weight,
			numberCell(b.Active), f.requests(), f.errors(), f.percentile(0.99), textCell(mainFailures(b.Reasons))}}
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
	earlier := map[string]CacheTraffic{}
	for _, c := range s.before.Cache.Traffic {
		earlier[c.Listener+" "+c.Pool] = c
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
		_, savedBytes, _ := rates(c.Bytes, earlier[key].Bytes)
		t.rows = append(t.rows, row{key: key, cells: []cell{textCell(c.Listener), textCell(c.Pool), numberCell(saved / all), numberCell(saved),
			numberCell(requests["refreshed"]), numberCell(requests["miss"]), numberCell(requests["pass"]), numberCell(savedBytes)}})
	}
	return t
}
