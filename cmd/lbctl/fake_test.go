package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// fakeNode is a Control with the responses that a script sets.
type fakeNode struct {
	mu       sync.Mutex // guards the fields below
	status   admin.Status
	backends []admin.Backend
	text     string
	counter  int
	drains   int // questions until a draining thing is empty
	late     int // overrides that a worker does not apply in time
	events   []terms.Event
	more     chan struct{}
	refuse   *admin.Error
	looks    int    // at the traffic
	leave    func() // called by Leave
	end      func() // ends the server
}

var long = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func newFakeNode(owner string) *fakeNode {
	n := &fakeNode{counter: 42, more: make(chan struct{}), text: "pools: {}\n"}
	connections := 12
	n.status = admin.Status{
		Node: "edge-1", Version: "1.2.3", Started: long, State: "serving", Since: long, Owner: owner, File: "/etc/lbd/lbd.yaml",
		Fastpath: admin.Fastpath{
			Wanted: "auto", Mode: "native", Interfaces: map[string]string{"eth0": "native"}, Epoch: "7@edge-2", View: 0xbeef,
		},
		Connections: 12, Requests: 3,
		Listeners: []admin.Listener{{
			Name: "web", Bind: "192.0.2.10:80", Protocol: "http", Scope: "vip", Slots: 4, Live: 4,
			Connections: 12, Requests: 48123, Congestion: "bbr",
		}},
		Routes: []admin.Route{{
			Index: 1, Label: "shop", Line: 8, Match: "host shop.example, path /api/", Filters: []string{"headers"}, Target: "pool app",
		}},
		Pools: []admin.Pool{{
			Name: "app", Protocol: "http1", Balance: "least_request", Check: "http /healthz every 2s", Backends: 2, Usable: 2, Active: 3,
		}},
		Canaries: []api.Canary{},
		Services: []admin.Service{{
			Name: "dns", Bind: "192.0.2.10:53", Protocol: "udp", Forward: "ipip", Pool: "app", Backends: 2, Usable: 2,
			Packets: 12, Bytes: 1200, Members: []admin.ServiceBackend{{Address: "10.0.1.1:53", Share: 0.5, Packets: 12, Bytes: 1200}},
		}},
		Routers: []api.BGPPeer{{
			Address: netip.MustParseAddr("10.0.0.1"), AS: 65000, State: "established", Since: long,
			VIPs: []netip.Addr{netip.MustParseAddr("192.0.2.10")}, Sessions: 1, BFD: "up",
		}},
		VIPs:    []steering.Reach{{VIP: netip.MustParseAddr("192.0.2.10"), Nodes: []string{"edge-2"}}},
		Sources: []admin.Source{{Name: "dns app.internal:8080", Pools: []string{"app"}, Backends: 1, Answered: long}},
		Workers: []api.Worker{{
			Name: "1.0", PID: 4711, State: "ready", Slots: []int{0, 1}, Generation: 42, Version: "1.2.3", Since: long,
		}},
		Nodes: []admin.Node{
			{
				Name: "edge-1", Self: true, State: "serving", Ready: true, Listed: true, Weight: 4,
				View: 0xbeef, InSync: true, Connections: &connections, Since: long,
			},
			{
				Name: "edge-2", State: "serving", Ready: true, Listed: true, Weight: 4, View: 0xbeef,
				InSync: true, Address: "10.0.0.12", Since: long,
			},
		},
		Problems: []api.Problem{}, Notes: []string{"workers run as uid 65534: there is no user lbd"},
	}
	n.backends = []admin.Backend{
		{
			ID: "app/10.0.1.1:8080", Pool: "app", Address: "10.0.1.1:8080", State: "up", Health: "up", Weight: 1,
			Configured: 1, Active: 3, Connections: 9, Requests: 40000, Check: "status 200", Since: long, Took: 1500 * time.Microsecond,
		},
		{
			ID: "app/10.0.1.2:8080", Pool: "app", Address: "10.0.1.2:8080", State: "up", Health: "up",
			Weight: 5, Configured: 2, Requests: 8123, Failures: 2, Check: "status 200", Since: long,
		},
	}
	n.events = []terms.Event{{Seq: 1, Time: long, Kind: "backend.down", Subject: "app/10.0.1.1:8080", Detail: "connect: connection refused"}}
	return n
}

func (n *fakeNode) generation() string { return n.running().String() }

func (n *fakeNode) running() state.Generation { return generation(n.counter) }

func generation(n int) state.Generation { return state.Generation{Counter: uint64(n), Node: "edge-1"} }

func (n *fakeNode) Status(context.Context) (admin.Status, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tick()
	n.status.Generation = n.generation()
	s := n.status // the caller must not see later changes
	s.Listeners, s.Workers, s.Problems = slices.Clone(s.Listeners), slices.Clone(s.Workers), slices.Clone(s.Problems)
	return s, nil
}

func (n *fakeNode) Drains(ctx context.Context) (d admin.Drains, err error) {
	s, _ := n.Status(ctx)
	text, _ := json.Marshal(s)
	return d, json.Unmarshal(text, &d)
}

// tick moves drains on: each question finds less in progress.
func (n *fakeNode) tick() {
	if n.drains > 0 {
		n.drains--
	}
	if n.drains == 0 && n.status.State == "draining" {
		n.status.State, n.status.Connections = "empty", 0
	}
	for i, b := range n.backends {
		if b.Drain && n.drains == 0 {
			n.backends[i].State, n.backends[i].Active = "drained", 0
		}
	}
}

func (n *fakeNode) Backends(context.Context) ([]admin.Backend, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tick()
	return slices.Clone(n.backends), nil
}

func (n *fakeNode) Samples() []stats.Sample { return nil }
func (n *fakeNode) Ready() error            { return nil }

func (n *fakeNode) Events(after uint64) ([]terms.Event, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.events[min(after, uint64(len(n.events))):], n.more
}

func (n *fakeNode) Capture(_ context.Context, o admin.CaptureRequest, to io.Writer) (admin.CaptureResult, error) {
	if strings.Contains(o.Flow, "x") {
		return admin.CaptureResult{}, &admin.Error{Status: 400, Code: admin.CodeRequest, Detail: o.Flow + " is not ADDRESS:PORT"}
	}
	_, err := fmt.Fprintf(to, "%+v", o)
	return admin.CaptureResult{Packets: 2}, err
}

func (n *fakeNode) Explain(_ context.Context, q admin.ExplainRequest) (admin.Explanation, error) {
	if q.QUICID != "" {
		return admin.Explanation{Verdict: "the connection belongs to this node",
			QUIC: &admin.QUICTarget{
				Node: "edge-1", Socket: 3,
				Workers: []admin.QUICWorker{{Listener: "web", Name: "1.1", PID: 4711, Thread: 1, State: "ready"}},
			}}, nil
	}
	if q.URL == "" {
		return admin.Explanation{Listener: "web", Bind: "192.0.2.10:80", Scope: "vip", Route: -1, Verdict: "a connection to listener web",
			Packet: &admin.PacketPath{
				Tuple: q.Tuple, VIP: "192.0.2.10:80/tcp", Row: 4711, Chain: []string{"edge-2", "edge-1"},
				Slot: -1, Why: []string{"edge-2 owns the row"},
			}}, nil
	}
	return admin.Explanation{
		Listener: "web", Bind: "192.0.2.10:80", Scope: "vip", Route: 1, Filters: []string{"headers"},
		Target: "pool app", Pool: "app", Balance: "least_request",
		Routes: []admin.RouteVerdict{
			{Index: 1, Line: 8, Match: "method " + q.Method, Matches: true, Why: "first match"},
			{Index: 2, Line: 12, Match: "everything", Why: "not checked, because an earlier route matches"},
		},
		Backends: []admin.BackendChoice{{ID: "app/10.0.1.1:8080", Weight: 1, Why: "down: connect: connection refused"},
			{ID: "app/10.0.1.2:8080", Eligible: true, Weight: 5, Why: "up"}},
		Verdict: "route 1 (line 8): pool app, least_request over 1 backend",
	}, nil
}

func (n *fakeNode) Document(_ context.Context, g string) (admin.Document, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g != "" && g != n.generation() {
		return admin.Document{}, &admin.Error{Status: http.StatusNotFound, Code: admin.CodeNotFound,
			Detail: fmt.Sprintf("there is no generation %q in the history", g), Hint: "`lbctl config history` lists them"}
	}
	return admin.Document{Generation: n.generation(), Text: n.text}, nil
}

func (n *fakeNode) History(context.Context) ([]api.HistoryEntry, error) {
	return []api.HistoryEntry{
		{Generation: generation(42), Time: long, By: "uid 0 (pid 1)", Action: "reload", Owner: "file", Current: true, Bytes: 321},
		{Generation: generation(41), Time: long, By: "lbd", Action: "start", Owner: "file", Bytes: 300},
	}, nil
}

// change handles any edit: it returns the error that the script set, or the one for the
// owner of the objects, or applies the edit.
func (n *fakeNode) change(a api.ChangeOptions) (api.ChangeResult, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.refuse != nil:
		return api.ChangeResult{}, n.refuse
	case n.status.Owner == "file":
		return api.ChangeResult{}, &admin.Error{Status: http.StatusConflict, Code: admin.CodeOwnedByFile,
			Detail: "listeners, routes, pools and services are configured in /etc/lbd/lbd.yaml",
			Hint:   "either edit that file and run `lbctl config reload`, on every node; or run `lbctl config adopt` once"}
	case a.Match != "" && a.Match != n.generation():
		return api.ChangeResult{}, &admin.Error{Status: http.StatusPreconditionFailed, Code: admin.CodeConflict,
			Detail: "the edit is based on generation " + a.Match + ", but " + n.generation() +
				" is running", Hint: "repeat the edit on the current configuration, which `lbctl config show` prints"}
	}
	back := n.running()
	if !a.DryRun {
		n.counter++
	}
	done := api.ChangeResult{Generation: n.running(), Changed: true, DryRun: a.DryRun, Changes: []api.Difference{
		{
			Path: "pools.app.backends.10.0.1.1:8080", Text: "removed pools.app.backends.10.0.1.1:8080",
			Breaks: "removes a backend with 3 requests in progress",
		}}}
	if !a.DryRun {
		done.Workers = []api.BuildResult{{Worker: "1.0", PID: 4711, OK: true, Took: 12 * time.Millisecond}}
	}
	if a.Confirm > 0 {
		done.Trial = &api.Trial{Back: back, Until: now().Add(a.Confirm), By: "uid 0 (pid 1)"}
		n.status.Trial = done.Trial
	}
	return done, nil
}

func (n *fakeNode) Diff(context.Context, api.Draft) (api.ChangeResult, error) {
	return n.change(api.ChangeOptions{DryRun: true})
}

func (n *fakeNode) Confirm(context.Context, api.ChangeOptions) (api.ChangeResult, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.status.Trial == nil {
		return api.ChangeResult{}, &admin.Error{
			Status: http.StatusNotFound, Code: admin.CodeNotFound,
			Detail: "no change is waiting for confirmation; generation " + n.generation() + " stays in use",
		}
	}
	n.status.Trial = nil
	return api.ChangeResult{Generation: n.running()}, nil
}

func (n *fakeNode) Release(_ context.Context, o admin.ReleaseRequest, a api.ChangeOptions) (api.ChangeResult, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !o.Discard {
		return api.ChangeResult{}, &admin.Error{Status: http.StatusPreconditionFailed, Code: admin.CodeConflict,
			Detail: "/etc/lbd/lbd.yaml differs from the running configuration (1 difference): added pools.spare",
			Hint:   "copy the output of `lbctl config show` into /etc/lbd/lbd.yaml, or use --discard"}
	}
	n.status.Owner = "file"
	n.counter++
	return api.ChangeResult{Generation: n.running(), Changed: true}, nil
}

func (n *fakeNode) ExplainBackend(_ context.Context, id string) (admin.BackendExplanation, error) {
	for _, b := range n.backends {
		if b.ID == id {
			return fakeStory(b), nil
		}
	}
	return admin.BackendExplanation{}, noBackend(id)
}

func fakeStory(b admin.Backend) admin.BackendExplanation {
	b.State, b.Health = "draining", "down"
	return admin.BackendExplanation{
		Backend: b, Verdict: "gets no requests: drained by an operator, 3 requests in progress",
		Why: []string{"configured, with weight 1",
			"the health check (http /healthz every 2s) failed the last 3 times: connect: connection refused; down since 2026-01-02T03:04:05Z",
			"drained by an operator; 3 requests in progress can finish"},
		Checks: []api.CheckResult{{Time: long, Took: 1500 * time.Microsecond, Detail: "connect: connection refused"},
			{Time: long, OK: true, Took: 2 * time.Second, Detail: "status 200"}},
		Events: []terms.Event{{Seq: 1, Time: long, Kind: "backend.down", Subject: b.ID, Detail: "connect: connection refused"}},
		Audit: []admin.AuditEntry{
			{
				Time: long, By: "uid 0 (pid 4711)", Method: "POST", Path: "/v1/backends/override", Subject: "backend " +
					b.ID, Body: map[string]any{"id": b.ID, "drain": true},
			},
			{
				Time: long, By: "uid 1000 (pid 99)", Method: "POST", Path: "/v1/backends", Subject: "backend " +
					b.ID, Body: map[string]any{"action": "set", "weight": 3}, Rejected: "LB5001 configured in /etc/lbd/lbd.yaml",
			},
		},
	}
}

func (n *fakeNode) LastMinutes(context.Context) (admin.LastMinutes, error) {
	return admin.LastMinutes{Seconds: 200}, nil
}

func (n *fakeNode) Points(int) ([]admin.Point, int) { return nil, 0 }
func (n *fakeNode) Earlier() (admin.Counters, bool) { return admin.Counters{}, false }

func (n *fakeNode) LastPoint(context.Context) (admin.Status, []admin.Backend, admin.Counters) {
	return admin.Status{}, nil, admin.Counters{}
}

func (n *fakeNode) Traffic(context.Context) (admin.Traffic, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.looks++
	t := admin.Traffic{
		Time: long.Add(time.Duration(n.looks) * time.Second), Node: "edge-1", State: "serving", Packets: []admin.PacketCounter{},
	}
	k := uint64(n.looks)
	t.Listeners = []admin.TrafficCounters{{Name: "web", Connections: 12, Requests: 1000 * float64(k),
		Errors: float64(k), BytesIn: 5e4 * float64(k), BytesOut: 2e6 * float64(k),
		Latency: &admin.Latency{
			Count: 1000 * k, Sum: float64(k),
			Buckets: []admin.LatencyBucket{{Seconds: .001, N: 500 * k}, {Seconds: .01, N: 490 * k}, {Seconds: 1, N: 10 * k}},
		}}}
	for i, b := range n.backends {
		t.Backends = append(t.Backends, admin.TrafficCounters{
			Name: b.ID, State: b.State, Connections: b.Connections, Active: b.Active, Requests: float64(400 * k * uint64(i+1)),
		})
	}
	t.Packets = append(t.Packets, admin.PacketCounter{Reason: "to_stack", Verdict: "pass", Count: 12345 * float64(k)})
	return t, nil
}

func (n *fakeNode) Cache(context.Context) (admin.Cache, error) {
	return admin.Cache{Memory: 248 << 20, Used: 12<<20 + 300<<10, Objects: 1204, EvictedObjects: 17, EvictedBytes: 5 << 10,
		Traffic: []admin.CacheTraffic{{Listener: "web", Pool: "app", HitRatio: 0.834, ByteRatio: 0.5,
			Requests: map[string]float64{"hit": 40000, "stale": 30, "joined": 112, "miss": 7000, "pass": 981},
			Bytes:    map[string]float64{"hit": 5e6, "miss": 5e6}}},
		Reasons: []admin.CacheReason{{Reason: "set_cookie", Requests: 900}, {Reason: "method", Requests: 81}}}, nil
}

// ExplainCache has two variants of each URL but those that end with /cart.
func (n *fakeNode) ExplainCache(_ context.Context, q admin.ExplainRequest) (admin.CacheExplanation, error) {
	e := admin.CacheExplanation{Listener: "web", Route: 1, Match: "host shop.example, method " + q.Method}
	e.URL, e.Pool, e.Stored = q.URL, "app", []api.CacheObject{}
	if strings.HasSuffix(q.URL, "/cart") {
		e.Result, e.Reason, e.Verdict = "pass", "set_cookie", "the response has Set-Cookie"
		return e, nil
	}
	e.Result, e.Verdict = "hit", "the stored response is fresh for another 57 s"
	e.Stored = []api.CacheObject{
		{Selected: q.Header["accept-encoding"] == "gzip", Pool: "app", Vary: []string{"accept-encoding: gzip"},
			Status: 200, Length: 1 << 20, Complete: true, StoredBytes: 1 << 18, StoredSlices: 1, Slices: 4,
			ETag: `"1"`, Tags: []string{"news", "home"}, Fetched: long, Age: 3, TTL: 57, Hits: 3},
		{
			Pool: "app", Vary: []string{"accept-encoding: (none)"}, Status: 200, Length: 512, Complete: true,
			StoredBytes: 512, StoredSlices: 1, Slices: 1, Fetched: long, Age: 70, TTL: -10, StaleError: 600, Hits: 1,
		},
	}
	return e, nil
}

func (n *fakeNode) Certificates(context.Context) ([]api.Certificate, error) {
	return []api.Certificate{
		{Listener: "tls", Default: true, Subject: "CN=shop",
			Names: []string{"shop.example", "*.shop.example", "192.0.2.10"}, Issuer: "CN=authority", Serial: "1f", Key: "ECDSA P-256",
			NotBefore: long, NotAfter: now().Add(40*24*time.Hour + time.Hour), File: "/etc/lbd/shop.pem"},
		{Listener: "tls", Subject: "CN=blog.example", Names: []string{"blog.example"}, Issuer: "CN=R12", Serial: "21",
			Key: "ECDSA P-256", NotBefore: long, NotAfter: now().Add(30*24*time.Hour + time.Hour), File: "acme: [blog.example]",
			Renewal: &api.Renewal{
				CA: "https://ca.example/dir", Node: "edge-2", Issued: true, Next: now().Add(time.Hour),
				Reason: "attempt 3 after errors", Failures: 2, Error: "connection refused", Do: "open port 80",
			}},
		{
			Pool: "app", Subject: "CN=edge", Names: []string{}, Issuer: "CN=authority", Serial: "20",
			Key: "RSA 2048", NotBefore: long, NotAfter: now().Add(-time.Hour), File: "/etc/lbd/edge.pem",
		},
	}, nil
}

func (n *fakeNode) CommandCanary(context.Context, api.CanaryCommand, api.ChangeOptions) error {
	return nil
}

func (n *fakeNode) RenewCertificate(_ context.Context, o admin.CertificateRequest, _ api.ChangeOptions) error {
	if o.Name != "blog.example" {
		return &admin.Error{
			Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: "no certificate from a CA has the name " +
				o.Name, Hint: "`lbctl cert list` lists the certificates",
		}
	}
	return nil
}

func (n *fakeNode) Profile(_ context.Context, r api.ProfileRequest) (api.Profile, error) {
	return api.Profile{Worker: "1.0", Data: []byte(r.Kind)}, nil
}

func (n *fakeNode) Crashes(context.Context) ([]stats.Crash, error) {
	return []stats.Crash{{Time: long, Worker: "1.0", PID: 4710, Version: "1.2.3", Started: long,
		How: "signal: aborted", Output: "SIGABRT: abort\ngoroutine 1 [running]:\nmain.main()\n",
		Recording: stats.Recording{Begun: 7, Ended: 6, Failed: 1, Requests: []stats.RecordedRequest{
			{Time: long, Method: "GET", Listener: "web", Route: "host shop.example", Path: "/cart", UnderWay: true},
			{Time: long, Method: "POST", Listener: "web", Route: "host shop.example", Path: "/pay", Status: 200, Took: 5 * time.Millisecond}}}}}, nil
}

func (n *fakeNode) Connections(_ context.Context, q stats.ConnectionQuery) (stats.Connections, error) {
	return stats.Connections{Matched: 1, Limit: q.Limit, List: []stats.Connection{{
		Worker: "1.0", Client: netip.MustParseAddrPort("198.51.100.7:40000"), Listener: "web", Protocol: "http/1",
		Age: time.Minute, State: "response",
		Backend: "app/10.0.0.1:80", Requests: 1,
		Request: &stats.OpenRequest{Age: time.Second, Route: "cart", Method: "GET", Host: "shop.example", Path: "/cart"},
	}}}, nil
}

func (n *fakeNode) Clients(context.Context) (stats.Clients, error) {
	load := func(network string) []stats.ClientLoad {
		return []stats.ClientLoad{{Network: netip.MustParsePrefix(network), Requests: 900, Errors: 30, Bytes: 4096}}
	}
	return stats.Clients{Addresses: load("203.0.113.9/32"), Networks: load("203.0.113.0/24")}, nil
}

func (n *fakeNode) Bans(context.Context) ([]api.Ban, error) {
	return []api.Ban{{
		Network: netip.MustParsePrefix("203.0.113.0/24"), Until: long.Add(4 * time.Hour), Reason: "scraper", By: "uid 0 on edge-1",
	}}, nil
}

func (n *fakeNode) Ban(_ context.Context, b api.BanCommand, _ api.ChangeOptions) (api.BanResult, error) {
	network, _, err := b.Parse()
	return api.BanResult{Network: network, Nodes: []api.NodeResult{{Node: "edge-1", State: api.BanDone}}}, err
}

func (n *fakeNode) RecentTraffic(context.Context) (*verdict.Report, error) {
	return new(verdict.Report), nil
}

func (n *fakeNode) FailedRequests(context.Context) ([]stats.FailedRequest, error) {
	return []stats.FailedRequest{{Time: long, Listener: "web", Client: netip.MustParseAddrPort("198.51.100.7:40000"),
		Count: 1, Cause: stats.Cause{Status: 400, Reason: "bad_framing"}, Error: "Content-Length twice",
		Head: stats.Excerpt("POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\n")}}, nil
}

func (n *fakeNode) Apply(_ context.Context, d api.Draft, a api.ChangeOptions) (api.ChangeResult, error) {
	text, file := d.Text, d.Name
	if strings.Contains(string(text), "unbuilt") {
		return api.ChangeResult{}, &admin.Error{Status: http.StatusUnprocessableEntity, Code: admin.CodeWorkers,
			Detail: "the configuration cannot be applied: worker 1.1 (pid 4712) rejected the configuration: no memory. The running configuration (generation 42) is unchanged.",
			Workers: []api.BuildResult{{Worker: "1.0", PID: 4711, OK: true, Took: 12 * time.Millisecond},
				{Worker: "1.1", PID: 4712, Took: 9 * time.Millisecond, Error: "no memory"}}}
	}
	if strings.Contains(string(text), "bad") {
		e := &config.Error{
			Code: "LB1103", File: file, Line: 7, Column: 11, Message: "route uses pool \"ap\", which does not exist",
			Excerpt: "    pool: ap", Width: 2, Hint: `did you mean "app"?`,
		}
		return api.ChangeResult{}, &admin.Error{Status: http.StatusUnprocessableEntity, Code: admin.CodeRejected,
			Errors: []*config.Error{e},
			Detail: e.Error() + "\n1 error. The running configuration (generation 42) is unchanged."}
	}
	return n.change(a)
}

func (n *fakeNode) Adopt(context.Context, api.ChangeOptions) (api.ChangeResult, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.status.Owner = "shared"
	n.counter++
	unfollowed := [][]string{{"/etc/lbd/shop.pem", "/etc/lbd/shop.key"}, {"bad guys=/etc/lbd/bad guys"}}
	return api.ChangeResult{Generation: n.running(), Changed: true, Unfollowed: unfollowed}, nil
}

func (n *fakeNode) Rollback(_ context.Context, _ admin.RollbackRequest, a api.ChangeOptions) (api.ChangeResult, error) {
	return n.change(a)
}

func (n *fakeNode) Reload(context.Context, api.ChangeOptions) (api.ChangeResult, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return api.ChangeResult{Generation: n.running(), Notes: []*config.Error{{Code: "note:", Message: "a note of lbd"}}}, nil
}

func (n *fakeNode) EditBackend(_ context.Context, _ api.BackendEdit, a api.ChangeOptions) (api.ChangeResult, error) {
	return n.change(a)
}

func (n *fakeNode) SetBackendOverride(_ context.Context, o api.BackendOverride, _ api.ChangeOptions) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.late > 0 {
		n.late--
		return &admin.Error{Status: http.StatusGatewayTimeout, Code: admin.CodeLate, Hint: "repeat the command to wait again",
			Detail: "the override is saved, but after 5s it is not in force in worker 1.1 (pid 4712)"}
	}
	for i, b := range n.backends {
		if b.ID != o.ID.String() {
			continue
		}
		if o.Drain != nil {
			n.backends[i].Drain, n.backends[i].State = *o.Drain, map[bool]string{true: "draining", false: "up"}[*o.Drain]
		}
		return nil
	}
	return noBackend(o.ID.String())
}

func (n *fakeNode) BackendCheck(context.Context, terms.BackendID) ([]api.CheckProgress, error) {
	return []api.CheckProgress{{Node: "edge-1", State: api.CheckPassed}}, nil
}

func (n *fakeNode) BackendDrain(ctx context.Context, id terms.BackendID) ([]api.DrainProgress, error) {
	all, _ := n.Backends(ctx)
	for _, b := range all {
		if b.ID == id.String() && b.Active == 0 && b.State != "draining" {
			return []api.DrainProgress{{Node: "edge-1", State: api.DrainEmpty}}, nil
		} else if b.ID == id.String() {
			return []api.DrainProgress{{Node: "edge-1", State: api.DrainBusy, Active: b.Active}}, nil
		}
	}
	return nil, nil
}

func noBackend(id string) error {
	return &admin.Error{Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: "there is no backend " + id,
		Hint: "`lbctl backend list` lists the backends as POOL/ADDRESS"}
}

func (n *fakeNode) DrainListener(_ context.Context, o admin.DrainRequest, _ api.ChangeOptions) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.status.Listeners {
		if l := &n.status.Listeners[i]; l.Name == o.Name {
			l.Drain = map[bool]string{true: "closed"}[o.Drain]
			return nil
		}
	}
	return &admin.Error{
		Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: fmt.Sprintf("there is no listener %q", o.Name),
		Hint: "`lbctl listener list` lists the listeners",
	}
}

func (n *fakeNode) DrainWorker(_ context.Context, o admin.DrainRequest, _ api.ChangeOptions) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.status.Workers {
		if w := &n.status.Workers[i]; w.Name == o.Name {
			w.State = map[bool]string{true: "drained", false: "starting"}[o.Drain]
			return nil
		}
	}
	return &admin.Error{
		Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: fmt.Sprintf("there is no serving worker %q", o.Name),
		Hint: "`lbctl worker list` lists the workers",
	}
}

func (n *fakeNode) DrainNode(_ context.Context, o admin.DrainRequest, _ api.ChangeOptions) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if o.Name != "" && o.Name != "edge-1" {
		return &admin.Error{
			Status: http.StatusConflict, Code: admin.CodeOtherNode,
			Detail: "this is node edge-1; only edge-2 itself can drain", Hint: "run `lbctl node drain` on edge-2 (10.0.0.12)",
		}
	}
	n.status.State = map[bool]string{true: "draining", false: "serving"}[o.Drain]
	return nil
}

func (n *fakeNode) Keys(context.Context) ([]admin.KeyRing, error) {
	return []admin.KeyRing{{Node: "edge-1", Alive: true, Keys: []string{"0a1b2c3d", "4e5f6071"}},
		{Node: "edge-2", Alive: true, Keys: []string{"4e5f6071"}}}, nil
}

func (n *fakeNode) ChangeKey(_ context.Context, o admin.KeyChange, _ api.ChangeOptions) error {
	if o.Action == "use" && !o.Force {
		return &admin.Error{
			Status: http.StatusConflict, Code: admin.CodeConflict, Detail: "edge-2 would be locked out, because they lack key " +
				o.Key, Hint: "run `lbctl cluster key add` on these nodes first, or use --force",
		}
	}
	return nil
}

func (n *fakeNode) RecoverStore(context.Context, api.ChangeOptions) (admin.Recovery, error) {
	return admin.Recovery{Incarnation: 2, Source: "the data of this node's voter"}, nil
}

func (n *fakeNode) Backup(context.Context) (admin.Backup, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return admin.Backup{
		Version: admin.BackupVersion, Node: "edge-1", Parts: map[string]json.RawMessage{"config": []byte(`"pools: {}"`)},
	}, nil
}

func (n *fakeNode) Restore(ctx context.Context, b admin.Backup, a api.ChangeOptions) (api.ChangeResult, error) {
	if string(b.Parts["config"]) != `"pools: {}"` {
		return api.ChangeResult{}, &admin.Error{
			Status: http.StatusBadRequest, Code: admin.CodeRequest, Detail: "the backup has no shared configuration",
		}
	}
	done, err := n.Adopt(ctx, a)
	done.Unfollowed = nil
	return done, err
}

func (n *fakeNode) Upgrade(_ context.Context, o admin.UpgradeRequest, _ api.ChangeOptions) error {
	if strings.Contains(o.Binary, "broken") {
		return &admin.Error{
			Status: http.StatusBadGateway, Code: admin.CodeUpgrade,
			Detail: "the upgrade failed and the old workers keep serving: the new worker set exited with status 1",
		}
	}
	return nil
}

// PurgeCache cannot reach edge-2 with the tag lost.
func (n *fakeNode) PurgeCache(_ context.Context, p api.CachePurge, _ api.ChangeOptions) (api.CachePurged, error) {
	done := api.CachePurged{CachePurge: p, Nodes: []api.NodeResult{{Node: "edge-1", State: api.PurgeDone}}}
	switch {
	case p.Local:
	case p.Tag == "lost":
		done.Nodes = append(done.Nodes,
			api.NodeResult{
				Node: "edge-2", State: api.PurgeUnreachable, Detail: "the node removes the responses when it is reachable again",
			})
	default:
		done.Nodes = append(done.Nodes, api.NodeResult{Node: "edge-2", State: api.PurgeDone})
	}
	return done, nil
}

func (n *fakeNode) Leave(_ context.Context, o admin.LeaveRequest, _ api.ChangeOptions) error {
	if o.Name != "" && o.Name != "edge-1" {
		return &admin.Error{
			Status: http.StatusConflict, Code: admin.CodeOtherNode,
			Detail: "this is node edge-1; only edge-2 itself can leave", Hint: "run `lbctl node leave` on edge-2 (10.0.0.12)",
		}
	}
	if n.leave != nil {
		n.leave()
	}
	return nil
}

func (n *fakeNode) NamedFiles(context.Context, api.Draft) (api.NamedFiles, error) {
	return api.NamedFiles{Names: []string{}}, nil
}

func (n *fakeNode) PutFiles(context.Context, map[string]api.File, api.ChangeOptions) (api.ChangeResult, error) {
	return api.ChangeResult{Generation: n.running()}, nil
}
