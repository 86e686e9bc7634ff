package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// access is the permission that an endpoint requires.
type access int

const (
	everyUser access = iota // reads data that every user of the host may read
	operator                // reads configuration texts, or needs much CPU time
	modifies                // changes the node
)

// endpoint describes one method of one path, for the server and for the OpenAPI
// description.
type endpoint struct {
	method, path string
	access       access
	summary      string
	query        []param
	in           any // zero value of the request body's type; nil for no body, document{} for YAML
	out          any // zero value of the response's type; nil for an empty object, document{} for YAML
	handle       func(*call) error
}

// param is a query parameter. Unknown parameters are rejected. Otherwise a request with a misspelt dry_run would really
// apply its change.
type param struct {
	name, kind, text string // kind: string | boolean | integer | duration
}

// document is a marker type for endpoint.in and endpoint.out. It stands for a YAML body.
type document struct{}

// draft is a marker type like document. The body is either YAML, or an api.Draft with the media type draftType.
type draft struct{}

// Query parameters of the endpoints that change something.
var (
	dryRun    = param{"dry_run", "boolean", "validate and return the changes without applying them"}
	force     = param{"force", "boolean", "make the change even if lbd expects it to make requests fail"}
	confirm   = param{"confirm", "duration", "revert the change unless it is confirmed within this time, such as 60s"}
	file      = param{"file", "string", "file name for error messages"}
	requestID = param{"request_id", "string", "in a cluster, a change with this ID takes effect at most once, so it can be repeated"}

	editReason = param{"reason", "string", "text for the history, such as a commit or a ticket"}
)

func (a *endpointServer) endpoints() []endpoint {
	c := a.control
	return withNodeParameter([]endpoint{
		{"GET", statusPath, everyUser, "Status of the node: listeners, routes, backends, nodes and problems",
			nil, nil, Status{}, read(a.ownStatus)},
		{"GET", "/v1/listeners", everyUser, "Listeners", nil, nil, []Listener{}, part(c, func(s Status) []Listener { return s.Listeners })},
		{"GET", drainsPath, everyUser, "Progress of the drains of the node and its listeners", nil, nil, Drains{}, read(c.Drains)},
		{"GET", "/v1/routes", everyUser, "Routes, in the order in which they are matched", nil,
			nil, []Route{}, part(c, func(s Status) []Route { return s.Routes })},
		{"GET", "/v1/canaries", everyUser, "Canaries of routes that use promote", nil, nil, []api.Canary{},
			part(c, func(s Status) []api.Canary { return s.Canaries })},
		{"GET", "/v1/pools", everyUser, "Pools", nil, nil, []Pool{}, part(c, func(s Status) []Pool { return s.Pools })},
		{"GET", "/v1/services", everyUser, "L4 services", nil, nil, []Service{}, part(c, func(s Status) []Service { return s.Services })},
		{"GET", "/v1/nodes", everyUser, "Nodes of the cluster, as this node sees them", nil, nil,
			[]Node{}, part(c, func(s Status) []Node { return s.Nodes })},
		{"GET", "/v1/backends", everyUser, "Backends of all pools", nil, nil, []Backend{}, read(c.Backends)},
		{"GET", "/v1/backends/explain", everyUser, "Explanation of a backend's state",
			[]param{{"id", "string", "POOL/ADDRESS"}}, nil, BackendExplanation{}, a.explainBackend},
		{"GET", "/v1/backends/drain", everyUser, "Progress of a backend's drain on every node; empty if there is no such backend",
			[]param{{"id", "string", "POOL/ADDRESS"}}, nil, []api.DrainProgress{}, readBackend(c.BackendDrain)},
		{"GET", "/v1/backends/check", everyUser, "Whether a backend has passed its check, on every node",
			[]param{{"id", "string", "POOL/ADDRESS"}}, nil, []api.CheckProgress{}, readBackend(c.BackendCheck)},
		{"GET", "/v1/traffic", everyUser, "Counters per listener, backend, route and host", nil, nil, Traffic{}, read(c.Traffic)},
		{"GET", lastMinutesPath, everyUser, "Counts per backend, route and host in the last minutes", nil, nil, LastMinutes{}, read(c.LastMinutes)},
		{"GET", "/v1/certificates", everyUser, "Certificates with names and expiry dates", nil,
			nil, []api.Certificate{}, read(c.Certificates)},
		{"GET", "/v1/crashes", operator, "The last worker crashes, with cause, output and last requests",
			nil, nil, []stats.Crash{}, read(c.Crashes)},
		{"GET", "/v1/failures", operator, "The last failed requests, newest first", nil, nil, []stats.FailedRequest{},
			read(c.FailedRequests)},
		{"GET", connectionsPath, operator, "Client connections, oldest request first", connectionParams,
			nil, stats.Connections{}, a.connections},
		{"GET", "/v1/clients", operator, "The busiest client addresses and networks in the last few minutes",
			nil, nil, stats.Clients{}, read(c.Clients)},
		{"GET", "/v1/bans", operator, "Bans of the cluster, by network", nil, nil, []api.Ban{}, read(c.Bans)},
		{"GET", "/v1/version", everyUser, "Version of the running lbd", nil, nil, Version{},
			part(c, func(s Status) Version { return thisVersion(s.Version) })},
		{"GET", "/v1/events", everyUser, "Events after a sequence number; with Accept: text/event-stream, a stream of new events",
			[]param{{"after", "integer", "sequence number of the last event that the client has; a stream of other nodes ignores it"}},
			nil, []terms.Event{}, a.events},
		{"GET", "/v1/cache", everyUser,
			"Memory use and hit ratios of the HTTP cache, and reasons why responses were not stored", nil, nil, Cache{}, read(c.Cache)},
		{"POST", "/v1/cache/explain", operator,
			"Explanation of what a request would get from the HTTP cache, with the stored responses of its URL; sends no traffic",
			nil, ExplainRequest{}, CacheExplanation{}, serveQuery(c.ExplainCache)},
		{"POST", "/v1/explain", everyUser, "Explanation of how a flow or a request is routed; sends no traffic",
			nil, ExplainRequest{}, Explanation{}, serveQuery(c.Explain)},
		{"POST", "/v1/capture", operator, "Packets in the fast path with their fate, as pcapng or text, limited in number and duration",
			nil, CaptureRequest{}, pcapng{}, a.capture},
		{"POST", "/v1/workers/profile", operator, "Profile of a worker, for go tool pprof", nil,
			api.ProfileRequest{}, api.Profile{}, serveQuery(c.Profile)},
		{"GET", "/v1/openapi.json", everyUser, "OpenAPI description of this API", nil, nil, map[string]any{}, a.openAPI},

		{"GET", "/v1/config", operator, "Configuration of listeners, routes, pools and services; the ETag is the generation",
			[]param{{"generation", "string", "such as 42@edge-1"}}, nil, document{}, a.document},
		{"GET", "/v1/config/history", everyUser, "Stored generations, newest first", nil, nil, []api.HistoryEntry{}, read(c.History)},
		{"POST", "/v1/config/diff", operator, "Changes that a configuration would make, and their effects",
			[]param{file}, draft{}, api.ChangeResult{}, a.diff},
		{"POST", "/v1/config/files", operator, "Names of the files that a configuration refers to",
			nil, document{}, api.NamedFiles{}, a.namedFiles},

		{"PUT", "/v1/config", modifies, "Replace the listeners, routes, pools and services of the shared configuration",
			[]param{file, dryRun, force, confirm, requestID, editReason}, draft{}, api.ChangeResult{}, a.apply},
		{"PUT", "/v1/config/files", modifies, "Replace the contents of files of the shared configuration, by name",
			[]param{dryRun, force, confirm, requestID, editReason}, map[string]api.File{}, api.ChangeResult{}, a.putFiles},
		{"POST", "/v1/config/confirm", modifies, "Confirm a change", []param{dryRun, requestID, editReason},
			nil, api.ChangeResult{}, changeWithoutBody(c.Confirm)},
		{"POST", "/v1/config/adopt", modifies, "Move listeners, routes, pools and services from the file to the shared configuration",
			[]param{dryRun, requestID, editReason}, nil, api.ChangeResult{}, changeWithoutBody(c.Adopt)},
		{"POST", "/v1/config/release", modifies, "Move listeners, routes, pools and services back to the file",
			[]param{dryRun, force, editReason}, ReleaseRequest{}, api.ChangeResult{},
			change(c.Release, func(ReleaseRequest) string { return "config" })},
		{"POST", "/v1/config/reload", modifies, "Reload the configuration file, like SIGHUP",
			[]param{dryRun, force, requestID, editReason}, nil, api.ChangeResult{}, changeWithoutBody(c.Reload)},
		{"POST", "/v1/config/rollback", modifies, "Restore the text of an earlier generation, and keep the current files",
			[]param{dryRun, force, confirm, requestID, editReason}, RollbackRequest{}, api.ChangeResult{},
			change(c.Rollback, func(RollbackRequest) string { return "config" })},
		{"POST", "/v1/backends", modifies, "Add, change or remove a backend: a registered one, or one in the configuration",
			[]param{dryRun, force, confirm, requestID, editReason}, api.BackendEdit{}, api.ChangeResult{},
			change(c.EditBackend, func(e api.BackendEdit) string { return "backend " + e.ID.String() })},

		{"POST", "/v1/backends/override", modifies,
			"Drain or disable a backend, or override its weight, on all nodes or on one, without changing the configuration",
			[]param{force}, api.BackendOverride{}, nil,
			action(c.SetBackendOverride, func(o api.BackendOverride) string { return "backend " + o.ID.String() })},
		{"POST", closePath, modifies, "Close the client connections that meet all conditions; at least one condition is required",
			nil, stats.ConnectionSelector{}, stats.Connections{}, a.closeConnections},
		{"POST", "/v1/bans", modifies, "Add or remove a ban on all nodes; the response lists each node's result",
			nil, api.BanCommand{}, api.BanResult{}, a.ban},
		{"POST", "/v1/canaries/command", modifies, "Pause, resume, promote, roll back or restart a canary on all nodes",
			[]param{force}, api.CanaryCommand{}, nil,
			action(c.CommandCanary, func(o api.CanaryCommand) string { return "canary " + o.Pool })},
		{"POST", "/v1/listeners/drain", modifies, "Drain a listener of this node, or cancel the drain",
			nil, DrainRequest{}, nil, action(c.DrainListener, func(o DrainRequest) string { return "listener " + o.Name })},
		{"POST", "/v1/workers/drain", modifies, "Drain a worker of this node, or cancel the drain",
			nil, DrainRequest{}, nil, action(c.DrainWorker, func(o DrainRequest) string { return "worker " + o.Name })},
		{"POST", "/v1/nodes/drain", modifies, "Drain a node, or cancel the drain", nil, DrainRequest{},
			nil, action(c.DrainNode, func(o DrainRequest) string { return strings.TrimSpace("node " + o.Name) })},
		{"POST", "/v1/nodes/leave", modifies, "Drain this node, remove it from the cluster and stop lbd",
			nil, LeaveRequest{}, nil, action(c.Leave, func(o LeaveRequest) string { return strings.TrimSpace("node " + o.Name) })},
		{"POST", "/v1/certificates/renew", modifies, "Order a new certificate from the CA now", nil,
			CertificateRequest{}, nil, action(c.RenewCertificate, func(o CertificateRequest) string { return "certificate " + o.Name })},
		{"GET", "/v1/cluster/keys", operator, "Names of each node's cluster keys", nil, nil, []KeyRing{}, read(c.Keys)},
		{"POST", "/v1/cluster/keys", modifies, "Add, use or remove a cluster key on this node",
			nil, KeyChange{}, nil, action(c.ChangeKey, func(o KeyChange) string { return "cluster key " + o.Action })},
		{"POST", "/v1/cluster/recover", modifies,
			"Replace a store that has lost its quorum with a new one whose only voter is this node", nil, nil, Recovery{}, a.recoverStore},
		{"GET", "/v1/cluster/backup", operator,
			"State of the cluster with its secrets: shared configuration, overrides and replicated records",
			nil, nil, Backup{}, read(c.Backup)},
		{"POST", "/v1/cluster/restore", modifies, "Restore the state of the cluster from a backup, after checking all of it",
			[]param{dryRun, force, requestID, editReason}, Backup{}, api.ChangeResult{}, a.restore},
		{"POST", "/v1/cache/purge", modifies,
			"Remove stored responses from the HTTP caches of all nodes; complete on this node when the call returns",
			nil, api.CachePurge{}, api.CachePurged{}, a.purgeCache},
		{"POST", "/v1/upgrade", modifies, "Replace the workers with a new binary", []param{force}, UpgradeRequest{},
			nil, action(c.Upgrade, func(UpgradeRequest) string { return "workers" })},
	})
}

func (a *endpointServer) recoverStore(c *call) error {
	c.subject = "store"
	how, err := c.options()
	if err != nil {
		return err
	}
	done, err := a.control.RecoverStore(c.r.Context(), how)
	if err != nil {
		return err
	}
	return writeJSON(c.w, done)
}

func (a *endpointServer) purgeCache(c *call) error {
	p, how, err := readChange(c, func(p api.CachePurge) string { scope, _ := p.Scope(); return "cache " + scope })
	if err != nil {
		return err
	}
	if _, err := p.Scope(); err != nil {
		return badRequest("%v", err)
	}
	done, err := a.control.PurgeCache(c.r.Context(), p, how)
	if err != nil {
		return err
	}
	return writeJSON(c.w, done)
}

func (a *endpointServer) ban(c *call) error {
	b, how, err := readChange(c, func(b api.BanCommand) string { return "ban " + b.Network })
	if err != nil {
		return err
	}
	done, err := a.control.Ban(c.r.Context(), b, how)
	if err != nil {
		return err
	}
	return writeJSON(c.w, done)
}

// checkParams rejects unknown parameters.
func (e endpoint) checkParams(r *http.Request) error {
	for name, values := range r.URL.Query() {
		i := slices.IndexFunc(e.query, func(p param) bool { return p.name == name })
		switch {
		case i < 0:
			return badRequest("%s %s has no parameter %q", e.method, e.path, name)
		case len(values) != 1:
			return badRequest("the parameter %s occurs %d times", name, len(values))
		}
		if err := e.query[i].check(values[0]); err != nil {
			return err
		}
	}
	return nil
}

func (p param) check(text string) error {
	var err error
	switch p.kind {
	case "boolean":
		if text != "true" && text != "false" {
			err = fmt.Errorf("use true or false")
		}
	case "integer":
		_, err = strconv.ParseUint(text, 10, 64)
	case "duration":
		_, err = time.ParseDuration(text)
	}
	if err != nil {
		return badRequest("%q is not a valid value for %s", text, p.name)
	}
	return nil
}

// maxEditReason bounds a reason in bytes, because the store keeps 1000 of them.
const maxEditReason = 256

// options builds the ChangeOptions from the request's validated parameters. It also checks that the client is still
// connected, and fails otherwise. A client that gave up may have sent a newer change, which this old one must not
// overwrite. Call options right before making the change, so that the check is up to date.
func (c *call) options() (api.ChangeOptions, error) {
	by := peer(c.r)
	if by.gone() {
		return api.ChangeOptions{}, &Error{
			Status: http.StatusRequestTimeout, Code: CodeBusy,
			Detail: "the client disconnected before the change began; the configuration is unchanged",
		}
	}
	q := c.r.URL.Query()
	a := api.ChangeOptions{
		By: by.name, DryRun: q.Get("dry_run") == "true", Force: q.Get(force.name) == "true", Request: q.Get(requestID.name),
	}
	if len(a.Request) > maxRequestID {
		return a, badRequest("the request ID has more than %d bytes", maxRequestID)
	}
	a.Reason = q.Get(editReason.name)
	if len(a.Reason) > maxEditReason || !utf8.ValidString(a.Reason) || strings.ContainsFunc(a.Reason, unicode.IsControl) {
		return a, badRequest("the reason must be one line of text with at most %d bytes", maxEditReason)
	}
	c.dry = a.DryRun
	if text := q.Get("confirm"); text != "" {
		a.Confirm, _ = time.ParseDuration(text)
	}
	var err error
	a.Match, err = ifMatch(c.r)
	return a, err
}

// read returns a handler that responds with the result of get(), as JSON.
func read[T any](get func(context.Context) (T, error)) func(*call) error {
	return func(c *call) error {
		v, err := get(c.r.Context())
		if err != nil {
			return err
		}
		return writeJSON(c.w, v)
	}
}

// part returns a handler that responds with one part of the node's Status, selected by the given function.
func part[T any](from Control, of func(Status) T) func(*call) error {
	return read(func(ctx context.Context) (T, error) {
		s, err := from.Status(ctx)
		return of(s), err
	})
}

// serveQuery returns a handler that decodes the JSON request body, passes it to do(), and responds with the result.
func serveQuery[In, Out any](do func(context.Context, In) (Out, error)) func(*call) error {
	return func(c *call) error {
		var in In
		if err := readJSON(c.r, &in); err != nil {
			return err
		}
		out, err := do(c.r.Context(), in)
		if err != nil {
			return err
		}
		return writeJSON(c.w, out)
	}
}

// readChange parses the JSON body and the options of a change.
func readChange[In any](c *call, about func(In) string) (in In, a api.ChangeOptions, err error) {
	if err := readJSON(c.r, &in); err != nil {
		return in, a, err
	}
	c.subject, c.body = about(in), withoutSecret(in)
	a, err = c.options()
	return in, a, err
}

// withoutSecret returns the body for the audit log, without the secret of a new key.
func withoutSecret(order any) any {
	if o, ok := order.(KeyChange); ok && o.Action == "add" {
		o.Key = ""
		return o
	}
	return order
}

// action returns a handler for a command that has no result. On success, the response is an empty JSON object.
func action[In any](do func(context.Context, In, api.ChangeOptions) error, about func(In) string) func(*call) error {
	return func(c *call) error {
		in, a, err := readChange(c, about)
		if err != nil {
			return err
		}
		if err := do(c.r.Context(), in, a); err != nil {
			return err
		}
		return writeJSON(c.w, struct{}{})
	}
}

// change returns a handler for a request that changes the configuration. The response is the ChangeResult.
func change[In any](do func(context.Context, In, api.ChangeOptions) (api.ChangeResult, error), about func(In) string) func(*call) error {
	return func(c *call) error {
		in, a, err := readChange(c, about)
		if err != nil {
			return err
		}
		done, err := do(c.r.Context(), in, a)
		return c.answer(done, err)
	}
}

// changeWithoutBody is like the change function, for a request that has no body.
func changeWithoutBody(do func(context.Context, api.ChangeOptions) (api.ChangeResult, error)) func(*call) error {
	return func(c *call) error {
		c.subject = "config"
		if err := c.empty(); err != nil {
			return err
		}
		a, err := c.options()
		if err != nil {
			return err
		}
		done, err := do(c.r.Context(), a)
		return c.answer(done, err)
	}
}

// answer writes a change's result as JSON, with the resulting generation as the ETag.
func (c *call) answer(done api.ChangeResult, err error) error {
	if err != nil {
		return err
	}
	c.generation = done.Generation.String()
	c.w.Header().Set("ETag", `"`+c.generation+`"`)
	return writeJSON(c.w, done)
}

// readBackend returns a handler that reports on the backend that the parameter id names.
func readBackend[T any](report func(context.Context, terms.BackendID) (T, error)) func(*call) error {
	return func(c *call) error {
		var id terms.BackendID
		if err := id.UnmarshalText([]byte(c.r.URL.Query().Get("id"))); err != nil {
			return badRequest("id: %v", err)
		}
		all, err := report(c.r.Context(), id)
		if err != nil {
			return err
		}
		return writeJSON(c.w, all)
	}
}

// explainBackend responds with the reasons for a backend's state. It adds the backend's entries from this node's audit
// log, which package node cannot read.
func (a *endpointServer) explainBackend(c *call) error {
	s, err := a.control.ExplainBackend(c.r.Context(), c.r.URL.Query().Get("id"))
	if err != nil {
		return err
	}
	var own []AuditEntry
	if a.audit != nil {
		if own, err = a.audit.Entries("backend "+s.Backend.ID, maxAuditEntries); err != nil {
			a.log.Error("read the audit log", "err", err) // the rest of the explanation is still useful
		}
	}
	s.Audit = mergeAudit(s.Audit, own)
	return writeJSON(c.w, s)
}

// mergeAudit returns the newest entries from the cluster's history and this node's audit log, oldest first. An edit
// made on this node appears in both sources, but is listed only once.
func mergeAudit(shared, own []AuditEntry) []AuditEntry {
	all := append([]AuditEntry{}, shared...)
	for _, e := range own {
		if !slices.ContainsFunc(shared, func(s AuditEntry) bool { return s.Generation == e.Generation && s.By == e.By }) {
			all = append(all, e)
		}
	}
	if len(shared) > 0 {
		slices.SortStableFunc(all, func(a, b AuditEntry) int { return a.Time.Compare(b.Time) })
	}
	return all[max(0, len(all)-maxAuditEntries):]
}

// maxAuditEntries is the maximum number of audit log entries in a BackendExplanation.
const maxAuditEntries = 20
