package admin

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// The dashboard is one page that includes all its files, so it works without internet access. uplot.js and uplot.css
// are the files of uPlot 1.6.32 on npm.
//
//go:embed dashboard
var dashboardFiles embed.FS

// PointStep is the time between two data points in the dashboard's charts. All nodes sample at the same moments: at
// multiples of PointStep.
const PointStep = verdict.Step

// Paths that only other nodes request, for their dashboards.
const (
	dashboardState   = "/dashboard/state"
	dashboardEarlier = "/dashboard/earlier"
	dashboardPoints  = "/dashboard/points"
)

const (
	refreshEvery      = time.Second
	shownEvents       = 50
	shownRoutes       = 200 // most routes shown in the routing table
	shownCertificates = 100
)

// policy is the Content-Security-Policy. The policy lets the page load files only from the page's own origin, so text
// from a request or a configuration cannot run as code.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// DashboardState is the data that the dashboard receives every second.
type DashboardState struct {
	evidence
	Certificates []api.Certificate `json:"certificates"` // the certificates that expire first
	Backends     []Backend         `json:"backends"`
	Events       []terms.Event     `json:"events"` // oldest first
	Counters

	MoreRoutes       int `json:"more_routes"` // number of routes that Status omits
	MoreCertificates int `json:"more_certificates"`
}

// Counters holds the cumulative counters from which the dashboard computes current rates.
type Counters struct {
	Traffic Traffic `json:"traffic"`
	Cache   Cache   `json:"cache"`
}

// Point holds a node's rates during the PointStep before Time. The maps omit zeros.
type Point struct {
	Time     int64              `json:"time"`                // Unix time in milliseconds
	Requests map[string]float32 `json:"requests,omitempty"`  // per second, by listener
	Errors   map[string]float32 `json:"errors,omitempty"`    // per second, by listener
	Classes  map[string]float32 `json:"classes,omitempty"`   // requests per second, by status class
	Change   string             `json:"change,omitempty"`    // the last change made during this PointStep, if any
	Packets  map[string]float32 `json:"packets,omitempty"`   // per second, by XDP verdict
	Latency  []float32          `json:"latency,omitempty"`   // p50, p90 and p99 in seconds; nil without requests
	HitRatio *float32           `json:"hit_ratio,omitempty"` // 0 to 1; nil without requests on routes with a cache
}

func (a *endpointServer) dashboard(mux *http.ServeMux) {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { serveFile(w, r, "index.html") })
	mux.HandleFunc("GET /dashboard/{file}", func(w http.ResponseWriter, r *http.Request) { serveFile(w, r, r.PathValue("file")) })
	looks := &dashboardCache{server: a}
	mux.HandleFunc("GET /dashboard/stream", func(w http.ResponseWriter, r *http.Request) { a.streamDashboard(w, r, looks) })
}

func (a *endpointServer) dashboardEndpoints() []endpoint {
	return withNodeParameter([]endpoint{
		{method: "GET", path: dashboardState, handle: read(a.ownState)},
		{method: "GET", path: dashboardEarlier, handle: read(a.ownEarlier)},
		{method: "GET", path: dashboardPoints, query: []param{{name: "since", kind: "integer"}}, handle: a.ownPoints},
	})
}

func (a *endpointServer) ownState(ctx context.Context) (now DashboardState, err error) {
	now.evidence, err = a.ownEvidence(ctx)
	if err != nil {
		return now, err
	}
	if n := len(now.Status.Routes); n > shownRoutes {
		now.Status.Routes, now.MoreRoutes = now.Status.Routes[:shownRoutes], n-shownRoutes
	}
	now.Certificates, err = a.control.Certificates(ctx)
	if err != nil {
		return now, err
	}
	slices.SortStableFunc(now.Certificates, func(a, b api.Certificate) int { return validUntil(a).Compare(validUntil(b)) })
	if n := len(now.Certificates); n > shownCertificates {
		now.Certificates, now.MoreCertificates = now.Certificates[:shownCertificates], n-shownCertificates
	}
	now.Backends, err = a.control.Backends(ctx)
	if err != nil {
		return now, err
	}
	now.Traffic, err = a.control.Traffic(ctx)
	if err != nil {
		return now, err
	}
	events, _ := a.control.Events(0)
	now.Events = newestEvents(slices.DeleteFunc(slices.Clone(events), api.IsRoutine))
	now.Cache, err = a.control.Cache(ctx)
	return now, err
}

func newestEvents(all []terms.Event) []terms.Event { return all[max(0, len(all)-shownEvents):] }

func validUntil(c api.Certificate) time.Time {
	if c.IsPlaceholder() {
		return time.Time{}
	}
	return c.NotAfter
}

func (a *endpointServer) ownEarlier(context.Context) (Counters, error) {
	c, ok := a.control.Earlier()
	if !ok {
		return c, errors.New("the node starts")
	}
	return c, nil
}

// ownPoints responds with this node's points since a given Unix time in milliseconds.
func (a *endpointServer) ownPoints(c *call) error {
	since, _ := strconv.ParseInt(c.r.URL.Query().Get("since"), 10, 64) // the server has checked the parameter
	all, _ := a.control.Points(0)
	return writeJSON(c.w, slices.DeleteFunc(slices.Clone(all), func(p Point) bool { return p.Time < since }))
}

// clusterPoints takes this node's new chart points, and returns the totals of all nodes for the same period. It also
// recomputes the two points before that period, because other nodes' data for them may have arrived late.
func (a *endpointServer) clusterPoints(ctx context.Context, own []Point) any {
	if _, others := a.nodes(); len(others) == 0 {
		return own
	}
	step := PointStep.Milliseconds()
	sum, _, err := a.gather(ctx, dashboardPoints, url.Values{"since": {fmt.Sprint(max(own[0].Time/step-2, 0) * step)}})
	if err != nil {
		return own
	}
	return sum
}

var fileTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
}

func serveFile(w http.ResponseWriter, r *http.Request, name string) {
	text, err := dashboardFiles.ReadFile("dashboard/" + path.Base(name))
	kind := fileTypes[path.Ext(name)]
	if err != nil || kind == "" {
		notFoundReadOnly(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Type", kind)
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-cache")
	_, _ = w.Write(text)
}

// streamDashboard sends states and points until the page is closed. It starts by sending the counters from a
// few seconds ago, so that the page can compute rates as soon as the first state arrives. The write deadline
// disconnects a page that does not read.
func (a *endpointServer) streamDashboard(w http.ResponseWriter, r *http.Request, looks *dashboardCache) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	rc := http.NewResponseController(w)
	ticker := time.NewTicker(refreshEvery)
	defer ticker.Stop()
	rc.SetWriteDeadline(deadline())
	if c, _, err := a.gather(r.Context(), dashboardEarlier, nil); err == nil {
		send(w, "earlier", c)
	}
	var position int
	for {
		rc.SetWriteDeadline(deadline())
		var points []Point
		points, position = a.control.Points(position)
		if len(points) > 0 {
			send(w, "points", a.clusterPoints(r.Context(), points))
		}
		if l, err := looks.latest(r.Context()); err == nil {
			send(w, "look", l)
		} else {
			send(w, "failure", api.Public(err))
		}
		if rc.Flush() != nil {
			return // the page is closed
		}
		select {
		case <-ticker.C:
		case <-r.Context().Done():
			return
		}
	}
}

// dashboardCache creates one DashboardState for all open pages, so that many pages cost
// little.
type dashboardCache struct {
	server *endpointServer

	mu      sync.Mutex // guards the fields below
	made    time.Time
	encoded json.RawMessage
}

// latest returns the JSON of a DashboardState that is at most refreshEvery/2 old.
func (l *dashboardCache) latest(ctx context.Context) (json.RawMessage, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.encoded != nil && time.Since(l.made) < refreshEvery/2 {
		return l.encoded, nil
	}
	now, _, err := l.server.gather(ctx, dashboardState, nil)
	if err != nil {
		return nil, err
	}
	l.encoded, err = json.Marshal(now)
	l.made = time.Now()
	return l.encoded, err
}

// send writes one server-sent event. One data line is enough, because json.Marshal emits no line breaks.
func send(w http.ResponseWriter, kind string, v any) {
	if body, err := json.Marshal(v); err == nil {
		fmt.Fprintf(w, "event: %s\ndata: %s\n\n", kind, body)
	}
}
