package admin

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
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
	refreshEvery = time.Second
	// A large node is read less often, by a second for each rowsPerSecond rows, so that an open page costs it little.
	rowsPerSecond, slowestRefresh = 1500, 5 * time.Second
	rateWindow                    = 5 * time.Second // the time over which rates are computed
	sentRoutes, sentCertificates  = 200, 100
	shownEvents                   = 50
)

// policy is the Content-Security-Policy. The policy lets the page load files only from the page's own origin, so text
// from a request or a configuration cannot run as code.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// DashboardState is what the dashboard needs from each node.
type DashboardState struct {
	evidence
	Certificates []api.Certificate `json:"certificates"` // in the order in which they expire
	Backends     []Backend         `json:"backends"`
	Events       []terms.Event     `json:"events"` // oldest first
	Counters

	// Nodes send each other only the first routes and certificates, because each has them all. These count the rest.
	MoreRoutes       int `json:"more_routes"`
	MoreCertificates int `json:"more_certificates"`
}

// Counters holds the cumulative counters from which the dashboard computes current rates.
type Counters struct {
	Traffic Traffic `json:"traffic"`
	Cache   Cache   `json:"cache"`

	listenersOf map[string][]TrafficCounters // in a sum, by node; only their Requests and Errors are valid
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
		{method: "GET", path: dashboardState, handle: read(a.shortState)},
		{method: "GET", path: dashboardEarlier, handle: read(a.ownEarlier)},
		{method: "GET", path: dashboardPoints, query: []param{{name: "since", kind: "integer"}, anyNode}, handle: a.ownPoints},
	})
}

// ownState asks the workers for their counters.
func (a *endpointServer) ownState(ctx context.Context) (DashboardState, error) {
	status, err := a.control.Status(ctx)
	if err != nil {
		return DashboardState{}, err
	}
	backends, err := a.control.Backends(ctx)
	if err != nil {
		return DashboardState{}, err
	}
	backends = slices.DeleteFunc(backends, func(b Backend) bool { return b.Unused != "" })
	traffic, err := a.control.Traffic(ctx)
	if err != nil {
		return DashboardState{}, err
	}
	cache, err := a.control.Cache(ctx)
	if err != nil {
		return DashboardState{}, err
	}
	return a.stateWith(ctx, status, backends, Counters{Traffic: traffic, Cache: cache})
}

// stateWith adds the parts that need no counters.
func (a *endpointServer) stateWith(ctx context.Context, status Status, backends []Backend, counters Counters) (DashboardState, error) {
	certificates, err := a.control.Certificates(ctx)
	slices.SortStableFunc(certificates, func(a, b api.Certificate) int { return validUntil(a).Compare(validUntil(b)) })
	events, _ := a.control.Events(0)
	return DashboardState{evidence: evidence{status, status.Recent}, Certificates: certificates, Backends: backends, Counters: counters,
		Events: newestEvents(slices.DeleteFunc(slices.Clone(events), api.IsRoutine))}, err
}

// stateAtLastPoint is clusterState for a single node, with the counters of its newest point.
func (a *endpointServer) stateAtLastPoint(ctx context.Context) (DashboardState, error) {
	status, backends, counters := a.control.LastPoint(ctx)
	own, err := a.stateWith(ctx, status, backends, counters)
	return sumOfOne(own), err
}

func sumOfOne(own DashboardState) DashboardState {
	return sumDashboard([]answer[DashboardState]{{node: own.Status.Node, value: own}}, nil)
}

func (a *endpointServer) shortState(ctx context.Context) (DashboardState, error) {
	now, err := a.ownState(ctx)
	routes, certificates := len(now.Status.Routes), len(now.Certificates)
	now.MoreRoutes, now.MoreCertificates = max(routes-sentRoutes, 0), max(certificates-sentCertificates, 0)
	now.Status.Routes, now.Certificates = now.Status.Routes[:routes-now.MoreRoutes], now.Certificates[:certificates-now.MoreCertificates]
	return now, err
}

// clusterState returns the sum of all nodes, with all routes and certificates. A single node needs no JSON for that.
func (a *endpointServer) clusterState(ctx context.Context) (DashboardState, error) {
	if a.isAlone() {
		own, err := a.ownState(ctx)
		return sumOfOne(own), err
	}
	sum, _, err := a.gather(ctx, dashboardState, nil)
	now, _ := sum.(DashboardState)
	if err != nil || now.MoreRoutes+now.MoreCertificates == 0 {
		return now, err
	}
	own, err := a.ownState(ctx)
	now.Status.Routes = own.Status.Routes
	if now.MoreCertificates > 0 {
		now.Certificates = own.Certificates
	}
	return now, err
}

func (a *endpointServer) isAlone() bool {
	_, others := a.nodes()
	return len(others) == 0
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

// streamDashboard sends looks and points until the page is closed, and "alive" in each second without a new look. The query
// is a selection, and `since` is the time of the page's last point. The write deadline disconnects a page that does not read.
func (a *endpointServer) streamDashboard(w http.ResponseWriter, r *http.Request, overviews *dashboardCache) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	rc, selected := http.NewResponseController(w), selectionOf(r.URL.Query())
	since, _ := strconv.ParseInt(r.URL.Query().Get("since"), 10, 64) // 0 without one
	ticker := time.NewTicker(refreshEvery)
	defer ticker.Stop()
	var shown *overview
	for position := 0; ; {
		// Ask for both at once, because each waits for a stalled node almost as long as the page does.
		var own, points []Point
		var asking sync.WaitGroup
		own, position = a.control.Points(position)
		if len(own) > 0 {
			asking.Go(func() { points = a.clusterPoints(r.Context(), max(since, own[0].Time)) })
		}
		var minutes *LastMinutes
		if selected.wantsMinutes {
			asking.Go(func() { minutes = overviews.lastMinutes(context.WithoutCancel(r.Context())) })
		}
		current, err := overviews.latest(context.WithoutCancel(r.Context())) // other pages wait for it too
		asking.Wait()
		rc.SetWriteDeadline(deadline())
		if len(points) > 0 {
			send(w, "points", points)
		}
		switch {
		case err != nil:
			send(w, "failure", api.Public(err))
		case current == shown:
			send(w, "alive", true)
		default:
			send(w, "look", current.lookFor(selected, minutes))
		}
		shown, since = current, 0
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

// send writes one server-sent event. One data line is enough, because json.Marshal emits no line breaks.
func send(w http.ResponseWriter, kind string, v any) {
	if body, err := json.Marshal(v); err == nil {
		fmt.Fprintf(w, "event: %s\ndata: %s\n\n", kind, body)
	}
}
