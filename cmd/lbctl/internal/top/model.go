package top

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// model holds the state of the live view, and does not use the terminal. It takes counters and key presses as input,
// and produces the lines to display.
type model struct {
	last  admin.Traffic
	since time.Duration // time between the last two samples; 0 until there are two

	listeners []rate
	rows      []rate // the backends, or the routes
	packets   []rate
	past      [2][]float64 // requests and errors per second, oldest first

	overMinutes bool               // the user wants rows that cover the last minutes
	minutes     *admin.LastMinutes // what the rows cover, or nil for the time between the last two samples

	routes     bool // the rows are routes or hosts
	hosts      bool
	columns    []column // backendColumns or routeColumns
	sort       int      // index into columns
	reverse    bool
	selected   string // name of a row
	first      int    // scroll position: index of the first row shown
	filter     string
	typing     bool   // the user is typing the filter text
	confirming string // the pending question, which the y key confirms
	paused     bool
	message    string
	blocks     bool // the terminal shows Unicode block characters
	// override holds a drain or undrain that the user has confirmed. Viewer.sendOverride sends it to lbd, and then
	// clears this field.
	override *api.BackendOverride
}

// rate holds the rates of a listener, backend or route between two samples.
type rate struct {
	name, state         string
	connections, active int
	requests, errors    float64 // per second
	rejected            float64 // 4xx responses per second
	in, out             float64 // bytes per second
	cacheable, cached   float64 // requests per second
	p50, p90, p99       time.Duration
	timed               bool // latency percentiles are available
	packets             float64
}

// newModel returns a model that lists backends, the busiest first.
func newModel() *model {
	return &model{columns: backendColumns, sort: indexOf(backendColumns, "REQ/S")}
}

// newRouteModel returns a model that lists routes, the slowest first.
func newRouteModel() *model {
	return &model{routes: true, columns: routeColumns, sort: indexOf(routeColumns, "P99")}
}

// newHostModel returns a model that lists hosts, the busiest first.
func newHostModel() *model {
	columns := slices.Clone(routeColumns)
	columns[0].name = "HOST"
	return &model{routes: true, hosts: true, columns: columns, sort: indexOf(columns, "REQ/S")}
}

// column is a column of the table of backends or routes, with its format and its order. Numbers sort
// in descending order.
type column struct {
	name  string
	width int
	cell  func(rate) string
	order func(a, b rate) int
	// In a narrow terminal, the column with the highest `spare` value is hidden first. A column with 0 is always shown.
	spare int
}

var backendColumns = []column{
	{"BACKEND", 0, func(r rate) string { return r.name }, func(a, b rate) int { return cmp.Compare(a.name, b.name) }, 0},
	{"STATE", 9, func(r rate) string { return r.state }, func(a, b rate) int { return cmp.Compare(a.state, b.state) }, 0},
	{"CONN", 6, func(r rate) string { return strconv.Itoa(r.connections) }, func(a, b rate) int {
		return cmp.Compare(b.connections, a.connections)
	}, 3},
	{"ACTIVE", 6, func(r rate) string { return strconv.Itoa(r.active) }, func(a, b rate) int { return cmp.Compare(b.active, a.active) }, 1},
	{"REQ/S", 8, func(r rate) string { return amount(r.requests) }, func(a, b rate) int { return cmp.Compare(b.requests, a.requests) }, 0},
	{"ERR/S", 7, func(r rate) string { return amount(r.errors) }, func(a, b rate) int { return cmp.Compare(b.errors, a.errors) }, 0},
	{"P50", 8, func(r rate) string { return r.latency(r.p50) }, func(a, b rate) int { return cmp.Compare(b.p50, a.p50) }, 2},
	{"P90", 8, func(r rate) string { return r.latency(r.p90) }, func(a, b rate) int { return cmp.Compare(b.p90, a.p90) }, 4},
	{"P99", 8, func(r rate) string { return r.latency(r.p99) }, func(a, b rate) int { return cmp.Compare(b.p99, a.p99) }, 0},
}

// routeColumns leaves out the state and the connections, which a route does not have.
var routeColumns = func() []column {
	name := backendColumns[0]
	name.name = "ROUTE"
	return append([]column{name}, backendColumns[indexOf(backendColumns, "REQ/S"):]...)
}()

func indexOf(columns []column, name string) int {
	return slices.IndexFunc(columns, func(c column) bool { return c.name == name })
}

// learn adds a sample.
func (m *model) learn(t admin.Traffic) {
	if m.since > 0 && t.Time.Equal(m.last.Time) { // lbd has repeated its cached counters
		return
	}
	m.since = 0
	// Each sample is a sum over nodes. Compute rates only if both samples cover the same nodes. Otherwise, when a node
	// comes back, its counters would look like a burst of traffic.
	if !m.last.Time.IsZero() && slices.Equal(m.last.Summed, t.Summed) {
		m.since = t.Time.Sub(m.last.Time)
	}
	m.listeners = m.rates(m.withAdded(m.last.Listeners, t.Listeners), t.Listeners)
	switch {
	case m.hosts:
		m.rows = m.rates(m.last.Hosts, t.Hosts)
	case m.routes:
		m.rows = m.rates(m.last.Routes, t.Routes)
	default:
		m.rows = m.rates(m.withAdded(m.last.Backends, t.Backends), t.Backends)
	}
	m.packets, m.minutes = nil, nil
	before := map[string]float64{}
	for _, p := range m.last.Packets {
		before[p.Reason] = p.Count
	}
	for _, p := range t.Packets {
		if n := m.per(before[p.Reason], p.Count); n > 0 {
			m.packets = append(m.packets, rate{name: p.Reason, state: p.Verdict, packets: n})
		}
	}
	slices.SortFunc(m.packets, func(a, b rate) int { return cmp.Or(cmp.Compare(b.packets, a.packets), cmp.Compare(a.name, b.name)) })
	m.last = t
	if m.since > 0 {
		m.remember()
	}
}

// withAdded returns the earlier counters, and the present ones of the listeners or backends that have been added since. Those
// may have counted long ago, under an earlier configuration.
func (m *model) withAdded(before, now []admin.TrafficCounters) []admin.TrafficCounters {
	if m.last.Time.IsZero() {
		return nil
	}
	return slices.Concat(now, before) // rates takes the last one with a name
}

// learnMinutes replaces the rates and latencies of the rows.
func (m *model) learnMinutes(minutes admin.LastMinutes) {
	counts := minutes.Backends
	if m.hosts {
		counts = minutes.Hosts
	} else if m.routes {
		counts = minutes.Routes
	}
	byName := make(map[string]admin.TrafficCounters, len(counts))
	for _, c := range counts {
		byName[c.Name] = c
	}
	for i := range m.rows {
		r, c := &m.rows[i], byName[m.rows[i].name]
		r.requests, r.errors = c.Requests/max(minutes.Seconds, 1), c.Errors/max(minutes.Seconds, 1)
		r.percentiles(nil, c.Latency)
	}
	m.minutes = &minutes
}

// memory is the number of samples kept for the graphs.
const memory = 300

func (m *model) remember() {
	all := m.all()
	for i, now := range []float64{all.requests, all.errors} {
		m.past[i] = append(m.past[i], now)
		if len(m.past[i]) > memory {
			m.past[i] = m.past[i][1:]
		}
	}
}

// all returns the sum of all listeners.
func (m *model) all() (sum rate) {
	for _, r := range m.listeners {
		sum.requests += r.requests
		sum.rejected += r.rejected
		sum.errors += r.errors
		sum.connections += r.connections
	}
	return sum
}

// per returns a counter's increase per second between two readings, or 0 if the counter was reset.
func (m *model) per(before, now float64) float64 {
	if m.since <= 0 || now < before {
		return 0
	}
	return (now - before) / m.since.Seconds()
}

func (m *model) rates(before, now []admin.TrafficCounters) []rate {
	was := map[string]admin.TrafficCounters{}
	for _, f := range before {
		was[f.Name] = f
	}
	out := make([]rate, len(now))
	for i, f := range now {
		b := was[f.Name]
		out[i] = rate{
			name: f.Name, state: f.State, connections: f.Connections, active: f.Active,
			requests: m.per(b.Requests, f.Requests), errors: m.per(b.Errors, f.Errors), rejected: m.per(b.Classes["4xx"], f.Classes["4xx"]),
			in: m.per(b.BytesIn, f.BytesIn), out: m.per(b.BytesOut, f.BytesOut),
			cacheable: m.per(b.Cacheable, f.Cacheable), cached: m.per(b.Cached, f.Cached),
		}
		if m.since > 0 || m.last.Time.IsZero() { // a sum of other nodes has no requests in common with this one
			out[i].percentiles(b.Latency, f.Latency)
		}
	}
	return out
}

// percentiles computes the percentiles of the requests between two samples.
func (r *rate) percentiles(before, now *admin.Latency) {
	at := func(share float64) time.Duration {
		seconds, ok := now.Percentile(before, share)
		r.timed = ok
		return time.Duration(seconds * float64(time.Second))
	}
	r.p50, r.p90, r.p99 = at(.5), at(.9), at(.99)
}

func (r rate) latency(d time.Duration) string {
	if !r.timed {
		return "-"
	}
	switch {
	case d >= 10*time.Second:
		return fmt.Sprintf("%.0fs", d.Seconds())
	case d >= time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	case d >= 10*time.Millisecond:
		return fmt.Sprintf("%.0fms", d.Seconds()*1e3)
	case d >= time.Millisecond:
		return fmt.Sprintf("%.1fms", d.Seconds()*1e3)
	}
	return fmt.Sprintf("%.0fus", d.Seconds()*1e6)
}

// hitRatio formats the share of requests that were answered without contacting a backend. Only routes with a cache
// count.
func (r rate) hitRatio() string {
	if r.cacheable == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f%%", 100*r.cached/r.cacheable)
}

// amount formats a number with few characters.
func amount(n float64) string {
	switch {
	case n >= 1e9:
		return fmt.Sprintf("%.1fG", n/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1fM", n/1e6)
	case n >= 1e4:
		return fmt.Sprintf("%.1fk", n/1e3)
	case n >= 100, n == 0:
		return fmt.Sprintf("%.0f", n)
	case n < 0.1:
		return fmt.Sprintf("%.3f", n)
	}
	return fmt.Sprintf("%.1f", n)
}

// shown returns the filtered rows in the selected order.
func (m *model) shown() []rate {
	var some []rate
	for _, r := range m.rows {
		if strings.Contains(r.name, m.filter) {
			some = append(some, r)
		}
	}
	slices.SortStableFunc(some, func(a, b rate) int {
		order := m.columns[m.sort].order(a, b)
		if m.reverse {
			order = -order
		}
		return cmp.Or(order, cmp.Compare(a.name, b.name))
	})
	return some
}

// key handles a key, and reports whether the user quits.
func (m *model) key(k string) (quit bool) {
	switch {
	case m.typing:
		m.typed(k)
		return false
	case m.confirming != "":
		m.confirmed(k)
		return false
	}
	m.message = ""
	switch k {
	case "q", "Q", "\x03":
		return true
	case "s":
		m.sort = (m.sort + 1) % len(m.columns)
	case "S":
		m.sort = (m.sort + len(m.columns) - 1) % len(m.columns)
	case "r":
		m.reverse = !m.reverse
	case "m":
		m.overMinutes = !m.overMinutes
	case "p", " ":
		m.paused = !m.paused
	case "/":
		m.typing = true
	case "j", "\x1b[B", "\x1bOB":
		m.move(1)
	case "k", "\x1b[A", "\x1bOA":
		m.move(-1)
	case "\x1b[6~":
		m.move(10)
	case "\x1b[5~":
		m.move(-10)
	case "g", "\x1b[H":
		m.move(-len(m.rows))
	case "G", "\x1b[F":
		m.move(len(m.rows))
	case "d":
		m.confirm("drain")
	case "u":
		m.confirm("undrain")
	}
	return false
}

// typed applies a key press to the filter text.
func (m *model) typed(k string) {
	switch {
	case k == "\r" || k == "\n":
		m.typing = false
	case k == "\x1b":
		m.typing, m.filter = false, ""
	case k == "\x7f" || k == "\b":
		m.filter = m.filter[:max(0, len(m.filter)-1)]
	case len(k) == 1 && k >= " ":
		m.filter += k
	}
}

// move selects another row, or the first one if none is selected.
func (m *model) move(by int) {
	some := m.shown()
	if len(some) == 0 {
		return
	}
	i := slices.IndexFunc(some, func(r rate) bool { return r.name == m.selected })
	if i >= 0 {
		i = min(max(i+by, 0), len(some)-1)
	}
	m.selected = some[max(i, 0)].name
}

func (m *model) confirm(what string) {
	if m.routes {
		return
	}
	if m.selected == "" {
		m.message = "select a backend first, with the arrow keys or j and k"
		return
	}
	m.confirming = what
}

func (m *model) confirmed(k string) {
	if k == "y" || k == "Y" {
		drain := m.confirming == "drain"
		m.override = &api.BackendOverride{Drain: &drain}
		_ = m.override.ID.UnmarshalText([]byte(m.selected)) // cannot fail, because the ID came from lbd
	}
	m.confirming = ""
}
