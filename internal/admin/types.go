package admin

import (
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

// Status is the state of a node: its listeners, routes, pools, services, workers and
// problems, and the cluster as this node sees it.
type Status struct {
	Node    string    `json:"node"`
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	State   string    `json:"state"` // starting | serving | not ready | witness | draining | empty
	// Withdrawn is set if other nodes have taken over this node's traffic. Problems[0] then gives the reason.
	Withdrawn  bool   `json:"withdrawn,omitempty"`
	Generation string `json:"generation"`
	// SharedGeneration is the revision of the shared configuration. It is set only if Owner is "shared".
	SharedGeneration string    `json:"shared_generation,omitempty"`
	Since            time.Time `json:"since,omitzero"` // when the running generation took effect
	// A change that awaits an operator's confirmation, or nil.
	Trial *api.Trial `json:"trial,omitempty"`
	// Where listeners, pools and other objects are defined: file | shared.
	Owner       string              `json:"owner"`
	File        string              `json:"file"`
	Fastpath    Fastpath            `json:"fastpath"`
	Connections int                 `json:"connections"`
	Requests    int                 `json:"requests"`
	DrainCuts   stats.Cuts          `json:"drain_cuts,omitzero"` // what the node's drain has ended at its deadlines
	Listeners   []Listener          `json:"listeners"`
	Routes      []Route             `json:"routes"`
	Canaries    []api.Canary        `json:"canaries"`
	Pools       []Pool              `json:"pools"`
	Services    []Service           `json:"services"`
	Sources     []Source            `json:"sources"` // sources of discovered backends
	Workers     []api.Worker        `json:"workers"`
	Drains      []stats.WorkerDrain `json:"worker_drains,omitempty"` // drains of old workers, including workers that exited recently
	Nodes       []Node              `json:"nodes"`
	// Unreachable lists the nodes that are dead or cut off, including nodes known from before a restart.
	Unreachable []string         `json:"unreachable,omitempty"`
	Store       *api.StoreStatus `json:"store,omitempty"` // the store of the shared configuration; nil if there is none
	Routers     []api.BGPPeer    `json:"routers"`         // the BGP peers that get routes to the VIPs
	VIPs        []steering.Reach `json:"vips"`
	Problems    []api.Problem    `json:"problems"` // problems that an operator can fix; any of them makes the node degraded
	Notes       []string         `json:"notes"`    // which modes lbd has chosen, and what this host cannot do

	// Recent describes the recent traffic. The admin server looks for problems in it, and adds them to Problems.
	Recent *verdict.Report `json:"-"`

	// UpgradeAwaits says what must still happen before this node's upgrade is complete. It becomes empty once the other
	// nodes see that this node is serving.
	UpgradeAwaits string `json:"upgrade_awaits,omitempty"`

	// In a cluster-wide status, Summed lists the nodes whose counters, workers and problems are included. It is nil in
	// the status of a single node.
	Summed     []string `json:"summed,omitempty"`
	Unanswered []string `json:"unanswered,omitempty"` // nodes that are missing from that sum
}

// Condition returns the state to show in a headline. A withdrawn node is shown as "withdrawn" instead of "serving".
func (s Status) Condition() string {
	if s.Withdrawn && s.State == "serving" {
		return "withdrawn"
	}
	return s.State
}

// Degraded reports whether there is a problem that an operator can fix.
func (s Status) Degraded() bool { return len(s.Problems) > 0 }

// Fastpath describes how the node steers packets. If steering is limited on this node, it also gives the reason.
type Fastpath struct {
	Wanted     string            `json:"wanted"`
	Mode       string            `json:"mode"` // native | generic | sk_lookup | off
	Interfaces map[string]string `json:"interfaces,omitempty"`
	Reason     string            `json:"reason,omitempty"`
	Epoch      string            `json:"epoch,omitempty"` // current epoch as counter@origin
	View       uint16            `json:"view,omitempty"`
}

// Listener is an address that the workers serve.
type Listener struct {
	Name        string  `json:"name"`
	Bind        string  `json:"bind"`
	Protocol    string  `json:"protocol"`
	Scope       string  `json:"scope"` // local | vip
	Slots       int     `json:"slots"`
	Live        int     `json:"live"`                         // slots that accept new connections
	Congestion  string  `json:"congestion_control,omitempty"` // algorithm for new TCP connections
	Connections float64 `json:"connections"`
	Requests    float64 `json:"requests"`        // since the start of the first worker
	Drain       string  `json:"drain,omitempty"` // draining | empty | closed, or "" if the listener is not draining
	Note        string  `json:"note,omitempty"`

	DrainCuts stats.Cuts `json:"drain_cuts,omitzero"` // what the drain has ended at its deadlines
}

// Route is a row of the routing table, in the order of matching.
type Route struct {
	Index   int      `json:"index"`
	Name    string   `json:"name,omitempty"`
	Line    int      `json:"line"`
	File    string   `json:"file,omitempty"` // the included file that defines the route, if any
	Match   string   `json:"match"`
	Filters []string `json:"filters,omitempty"`
	Target  string   `json:"target"` // pool app | split a:90 b:10 | redirect 308 | respond 200

	Label string   `json:"label,omitempty"` // the route's name in logs, metrics, problems and commands: Name, or else its conditions
	Hosts []string `json:"hosts,omitempty"` // its `match.host`
	// Classes counts requests by status class, such as 4xx. Routes with the same Label share these counts.
	Classes map[string]float64 `json:"classes,omitempty"`
}

// Pool is a group of backends with a balancer and a health check.
type Pool struct {
	Name     string `json:"name"`
	Protocol string `json:"protocol"`
	Balance  string `json:"balance"`
	Check    string `json:"check"`              // such as "http /healthz every 2s"; empty without a health check
	Discover string `json:"discover,omitempty"` // such as "dns app.internal:80"; empty without discovery
	Backends int    `json:"backends"`
	Usable   int    `json:"usable"` // backends that can get requests
	Active   int    `json:"active"`
}

// Service is an L4 service, which forwards packets to the backends of a pool.
type Service struct {
	Name     string `json:"name"`
	Bind     string `json:"bind"`
	Protocol string `json:"protocol"`
	Forward  string `json:"forward"`
	Affinity string `json:"affinity,omitempty"`
	Pool     string `json:"pool"`
	Backends int    `json:"backends"`
	Usable   int    `json:"usable"`

	Packets     float64          `json:"packets"` // counted since the BPF maps were created
	Bytes       float64          `json:"bytes"`
	Connections float64          `json:"connections"` // the sum over Members
	Members     []ServiceBackend `json:"members"`

	Flows int `json:"flows,omitempty"` // for NAT, the flows open on this node
	// SourcePorts is the number of source ports for NAT, which limits the number of flows to each backend.
	SourcePorts int `json:"source_ports,omitempty"`
	// Translations says where the nodes translate the packets of a NAT service.
	Translations []Translation `json:"translations,omitempty"`
}

// Translation names the nodes that translate the packets of a NAT service at the same hook, for the same reason.
type Translation struct {
	Hook  string   `json:"hook"`          // "xdp", "tc" for traffic control, or "xdp+tc" if that depends on the interfaces
	Why   string   `json:"why,omitempty"` // reason, unless the hook is xdp
	Nodes []string `json:"nodes"`
}

// ServiceBackend holds the share and the counters of one backend of a service.
type ServiceBackend struct {
	Address     string  `json:"address"`
	Share       float64 `json:"share"` // share of new flows, 0 to 1
	Packets     float64 `json:"packets"`
	Bytes       float64 `json:"bytes"`
	Connections float64 `json:"connections"`          // SYNs other than Incomplete, or new flows if the service uses NAT
	Incomplete  float64 `json:"incomplete,omitempty"` // SYNs that no other segment followed, since the supervisor started
	Flows       int     `json:"flows,omitempty"`      // for NAT, the flows open on this node
}

// Source is a source of discovered backends.
type Source struct {
	Name     string    `json:"name"` // such as "dns app.internal:80"
	Pools    []string  `json:"pools"`
	Backends int       `json:"backends"` // number of backends in the last valid lookup result
	Answered time.Time `json:"answered,omitzero"`
	Failing  time.Time `json:"failing,omitzero"` // start of the failure
	Error    string    `json:"error,omitempty"`
}

// Backend is a server of a pool, as this node sees it.
type Backend struct {
	ID      string `json:"id"` // pool/address
	Pool    string `json:"pool"`
	Address string `json:"address"`
	// Primary marks the one backend that gets all of the pool's traffic, for as long as it passes its health check.
	Primary bool `json:"primary,omitempty"`
	// up | busy | down | ejected (by all workers) | unknown | draining | drained | disabled | removed (but not yet empty) |
	// unused (registered, but not admitted)
	State      string `json:"state"`
	Health     string `json:"health"`
	Weight     int    `json:"weight"`     // current weight
	Configured int    `json:"configured"` // weight in the configuration
	Backup     bool   `json:"backup,omitempty"`
	// If the backend is configured by host name, Name is that name with its port. Address is what it resolved to.
	Name        string        `json:"name,omitempty"`
	Discovered  bool          `json:"discovered,omitempty"` // found by discovery
	Drain       bool          `json:"drain,omitempty"`
	SelfDrain   string        `json:"self_drain,omitempty"` // applied | ignored, if the backend asks for a drain (check.drain)
	Disable     bool          `json:"disable,omitempty"`
	Active      int           `json:"active"`      // requests and tunnels in progress
	Connections int           `json:"connections"` // open, idle ones included
	Requests    uint64        `json:"requests"`
	Failures    uint64        `json:"failures"`
	Check       string        `json:"check,omitempty"` // result of the last health check; of the last failed one while it is down
	Since       time.Time     `json:"since,omitzero"`  // last change of the health
	Took        time.Duration `json:"took_ns,omitempty"`
	Disputed    bool          `json:"disputed,omitempty"` // this node finds the backend down, but all peers find it up

	DrainedSince time.Time `json:"drained_since,omitzero"`

	// Recheck is set while the backend has to pass its check again: "refused" after a refused connection, and "unchecked"
	// when it enters service. Its state is then unknown instead of up.
	Recheck string `json:"recheck,omitempty"`

	// Registered is set if a command has added the backend to a pool with `register`. RegisteredBy names the user and the node
	// of its last change, and is also set if the configuration lists a registered address.
	Registered   bool   `json:"registered,omitempty"`
	RegisteredBy string `json:"registered_by,omitempty"`
	Unused       string `json:"unused,omitempty"` // why the configuration does not admit the registered backend

	// CheckFix is advice for the operator. It is set if the check seems to fail because of its own settings.
	CheckFix string `json:"check_fix,omitempty"`

	// Standby is set if the backend is expected to fail its check because of its role, such as a database replica.
	Standby bool      `json:"standby,omitempty"`
	DownFor []string  `json:"down_for,omitempty"` // the L4 services that cannot reach this backend
	Ejected *Ejection `json:"ejected,omitempty"`

	Reasons map[lb.Reason]uint64 `json:"reasons,omitempty"` // failures by reason
	// Elsewhere is set in a cluster-wide sum if other nodes see the backend in a different state. It maps each such
	// state to the nodes that report that state.
	Elsewhere map[string][]string `json:"elsewhere,omitempty"`
}

// Ejection describes why a backend gets no requests although its health checks pass.
type Ejection struct {
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until"`
	Reason string    `json:"reason"`
	Times  int       `json:"times"` // ejections in a row; each ejection lasts longer than the one before

	Workers int  `json:"workers"`          // workers that ejected the backend; each worker decides for itself
	Of      int  `json:"of"`               // total number of workers
	Serves  bool `json:"serves,omitempty"` // the backend still gets requests, because no other backend is left
}

// BackendExplanation explains the state of a backend.
type BackendExplanation struct {
	Backend Backend           `json:"backend"`
	Verdict string            `json:"verdict"` // whether the backend gets requests, in a sentence
	Why     []string          `json:"why"`     // reasons for the verdict, one sentence each
	Checks  []api.CheckResult `json:"checks"`  // last health checks, newest first
	Events  []terms.Event     `json:"events"`  // events of the backend and its pool, oldest first
	Audit   []AuditEntry      `json:"audit"`   // changes by operators, oldest first

	// Failed is filled in by lbctl from /v1/failures, because reading failed requests needs more permissions.
	Failed []stats.FailedRequest `json:"failed_requests,omitempty"`
}

// Traffic holds cumulative counters. Clients compute rates from two responses.
type Traffic struct {
	Time      time.Time         `json:"time"`
	Node      string            `json:"node"`
	State     string            `json:"state"`
	Listeners []TrafficCounters `json:"listeners"`
	Backends  []TrafficCounters `json:"backends"`
	Routes    []TrafficCounters `json:"routes,omitempty"` // routes that have had requests, named by their metrics label
	Hosts     []TrafficCounters `json:"hosts,omitempty"`  // hosts that have had requests, named by their metrics label
	Packets   []PacketCounter   `json:"packets"`          // by XDP verdict and reason

	// In a cluster-wide response, Summed lists the nodes whose counters are included. Compute a rate from two responses
	// only if both list the same nodes.
	Summed     []string `json:"summed,omitempty"`
	Unanswered []string `json:"unanswered,omitempty"`
}

// TrafficCounters holds the cumulative counters of a listener, backend, route or host. The counters survive worker
// restarts.
type TrafficCounters struct {
	Name        string   `json:"name"`
	State       string   `json:"state,omitempty"`
	Connections int      `json:"connections"` // open now
	Active      int      `json:"active"`      // requests in progress
	Requests    float64  `json:"requests"`
	Errors      float64  `json:"errors"` // 5xx, missing, cut and stalled responses; for a backend, failed attempts
	BytesIn     float64  `json:"bytes_in"`
	BytesOut    float64  `json:"bytes_out"`
	Cacheable   float64  `json:"cacheable,omitempty"` // for a listener, requests that matched a route with a cache
	Cached      float64  `json:"cached,omitempty"`    // the cacheable requests that needed no backend request
	Latency     *Latency `json:"latency,omitempty"`

	Classes map[string]float64 `json:"classes,omitempty"` // requests by status class, such as 4xx; not for backends
}

// Latency is a histogram in seconds.
type Latency struct {
	Buckets []LatencyBucket `json:"buckets"` // in ascending order, without the empty ones
	Count   uint64          `json:"count"`
	Sum     float64         `json:"sum"`
}

// LatencyBucket counts the requests that took about the same time.
type LatencyBucket struct {
	Seconds float64 `json:"seconds"` // within 8.4 % of each request's time, if that is between 10 µs and 1000 s
	N       uint64  `json:"n"`
}

// LatencyOf converts a histogram to the API's format. It returns nil for nil.
func LatencyOf(t *stats.Timing) *Latency {
	if t == nil {
		return nil
	}
	l := &Latency{Buckets: []LatencyBucket{}, Sum: t.Sum}
	for seconds, n := range t.Buckets() {
		l.Buckets = append(l.Buckets, LatencyBucket{seconds, n})
		l.Count += n
	}
	return l
}

// Percentile returns the time in seconds that a share (0 to 1) of the requests since an earlier reading did not exceed.
// The second result is false if there were none, or their number is unknown. Both histograms may be nil.
func (l *Latency) Percentile(before *Latency, share float64) (seconds float64, ok bool) {
	if l == nil || before != nil && before.Count > l.Count { // the counters have begun again
		return 0, false
	}
	if before == nil {
		before = new(Latency)
	}
	rank, earlier := share*float64(l.Count-before.Count), before.Buckets
	for _, b := range l.Buckets {
		for len(earlier) > 0 && earlier[0].Seconds <= b.Seconds {
			if earlier[0].Seconds == b.Seconds {
				b.N -= min(b.N, earlier[0].N)
			}
			earlier = earlier[1:]
		}
		if b.N > 0 && rank > 0 {
			seconds, ok, rank = b.Seconds, true, rank-float64(b.N)
		}
	}
	return seconds, ok
}

// PacketCounter counts the packets of one XDP verdict and reason.
type PacketCounter struct {
	Reason  string  `json:"reason"`
	Verdict string  `json:"verdict"`
	Count   float64 `json:"count"`
}

// Node is a node of the cluster, or a standalone node.
type Node struct {
	Name    string `json:"name"`
	Self    bool   `json:"self"`
	Address string `json:"address,omitempty"`
	State   string `json:"state"` // serving | witness | withdrawn | draining | empty | dead | left
	Ready   bool   `json:"ready"`
	Listed  bool   `json:"listed"` // the current epoch gives the node a share of the flows
	Weight  int    `json:"weight"`
	View    uint16 `json:"view,omitempty"`
	// InSync is set if the node agrees with the responding node on the epoch and on the configured objects, such as
	// routes and pools.
	InSync           bool       `json:"in_sync"`
	Differs          string     `json:"differs,omitempty"`           // the part that differs from this node: epoch | objects
	Generation       string     `json:"generation,omitempty"`        // the node's running generation
	SharedGeneration string     `json:"shared_generation,omitempty"` // revision of the shared configuration that the node runs
	Drift            *api.Drift `json:"drift,omitempty"`             // the revision that the node fails to build
	Version          string     `json:"version,omitempty"`           // of the node's lbd; empty if the node does not report it
	Connections      *int       `json:"connections,omitempty"`
	Since            time.Time  `json:"since,omitzero"`
}

// Share returns the node's share (0 to 1) of the new connections to VIPs, according to the weights of all nodes.
func (n Node) Share(all []Node) float64 {
	weightOf := func(n Node) float64 {
		if !n.Listed || n.State != "serving" && n.State != string(api.PeerUnresponsive) {
			return 0
		}
		return float64(n.Weight)
	}
	total := 0.0
	for _, other := range all {
		total += weightOf(other)
	}
	return weightOf(n) / max(total, 1)
}

// Agreement says whether the node is in sync with the responding one.
func (n Node) Agreement() string {
	switch {
	case n.Drift != nil:
		return "differs: " + n.Drift.SharedGeneration.String()
	case !n.Listed:
		return "gets no traffic"
	case n.InSync:
		return "in sync"
	case n.Differs != "":
		return "different " + n.Differs
	}
	return "differs"
}

// OnlyServing returns the name of the one node that serves traffic in a cluster of several. It returns "" if more nodes
// or none do, and for a standalone node.
func (s *Status) OnlyServing() string {
	var names []string
	for _, n := range s.Nodes {
		if n.State == "serving" || n.State == string(api.PeerUnresponsive) {
			names = append(names, n.Name)
		}
	}
	if len(names) != 1 || len(s.Nodes) == 1 {
		return ""
	}
	return names[0]
}

// Document is the text of a generation.
type Document struct {
	Generation string `json:"generation"`
	Text       string `json:"text"`
	Stale      bool   `json:"stale,omitempty"` // the cluster's store is unreadable or behind, so there may be a newer generation
}

// ReleaseRequest undoes `lbctl config adopt`. Listeners, routes, pools and other objects then come from the
// configuration file again.
type ReleaseRequest struct {
	// Discard switches to the file even if it differs from the running configuration.
	Discard bool `json:"discard,omitempty"`
}

// RollbackRequest restores the objects of an earlier generation.
type RollbackRequest struct {
	Generation string `json:"generation,omitempty"` // such as 42@edge-1; "" selects the previous generation
}

// DrainRequest starts or ends the drain of a node, listener or worker.
type DrainRequest struct {
	// Name is the listener or worker to drain. If it is empty, the whole node that handles the request is drained.
	Name  string `json:"name,omitempty"`
	Drain bool   `json:"drain"`
}

// LeaveRequest drains a node, removes the node from the cluster and stops the node's lbd.
type LeaveRequest struct {
	Name string `json:"name,omitempty"` // "" means the node that handles the request
	// Dead removes a node that can no longer be reached. The other nodes then treat the named node as having left.
	Dead bool `json:"dead,omitempty"`
}

// KeyRing lists the names of a node's cluster keys. The node signs with the first key.
type KeyRing struct {
	Node  string   `json:"node"`
	Alive bool     `json:"alive"`
	Keys  []string `json:"keys"`
}

// Recovery describes the new store that has replaced a store without a quorum.
type Recovery struct {
	Incarnation uint64 `json:"incarnation"`
	Source      string `json:"source"` // where the new store's content came from
}

// KeyChange changes the cluster keys of this node.
type KeyChange struct {
	Action string `json:"action"` // add | use | remove
	Key    string `json:"key"`    // the secret for add, or the key's name for use and remove
	// Force makes the change even if it would lock some nodes out of the cluster.
	Force bool `json:"force,omitempty"`
}

// UpgradeRequest replaces the workers and the supervisor.
type UpgradeRequest struct {
	Binary string `json:"binary,omitempty"` // "" means the path from which lbd was started
}

// CertificateRequest names a certificate that lbd obtains from a CA.
type CertificateRequest struct {
	Name string `json:"name"` // one of the certificate's domains
}

// ExplainRequest describes a flow, a request or a QUIC connection.
type ExplainRequest struct {
	Tuple    string            `json:"tuple,omitempty"` // "tcp 198.51.100.7:40000 > 192.0.2.10:80"
	URL      string            `json:"url,omitempty"`
	Method   string            `json:"method,omitempty"`
	Header   map[string]string `json:"header,omitempty"`
	Listener string            `json:"listener,omitempty"`
	// From is the client's ADDRESS:PORT. If it is set, the explanation also covers how the packets are steered.
	From   string `json:"from,omitempty"`
	QUICID string `json:"quic_id,omitempty"` // destination connection ID in a client's packets, hexadecimal
}

// Explanation describes how a flow or a request is routed.
type Explanation struct {
	Listener string          `json:"listener,omitempty"`
	Bind     string          `json:"bind,omitempty"`
	Scope    string          `json:"scope"` // local | vip | none
	Packet   *PacketPath     `json:"packet,omitempty"`
	QUIC     *QUICTarget     `json:"quic,omitempty"`
	Routes   []RouteVerdict  `json:"routes,omitempty"`
	Route    int             `json:"route"` // number of the matching route, from 1; -1 if none matches
	Filters  []string        `json:"filters,omitempty"`
	Skipped  []string        `json:"skipped,omitempty"` // filters that do not apply, each with its conditions
	Target   string          `json:"target,omitempty"`
	Pool     string          `json:"pool,omitempty"`
	Balance  string          `json:"balance,omitempty"`
	Backends []BackendChoice `json:"backends,omitempty"`
	Verdict  string          `json:"verdict"`
}

// PacketPath describes how a flow's packets are steered: the table row that the flow hashes to, the nodes that own that
// row, and the listener slot that receives the flow.
type PacketPath struct {
	Tuple string   `json:"tuple"`
	VIP   string   `json:"vip,omitempty"`
	Row   int      `json:"row"` // -1 if the flow has no row
	Chain []string `json:"chain,omitempty"`
	Slot  int      `json:"slot"`          // -1 if the slot is on another node, or the kernel selects the socket
	Why   []string `json:"why,omitempty"` // one sentence per decision

	Reason  lb.Reason `json:"reason,omitempty"`  // the XDP program's reason for its verdict on the first packet
	Dropped bool      `json:"dropped,omitempty"` // that verdict drops the packet
	Blocked string    `json:"blocked,omitempty"` // the ban or the entry of protect.block that applies to the client
	Node    string    `json:"node,omitempty"`    // the other node that gets the packet

	Service string `json:"service,omitempty"` // L4 service of the flow
	Backend string `json:"backend,omitempty"` // the backend that the service would pick for a new flow
}

// QUICTarget is the node and the workers to which a QUIC connection ID routes packets.
type QUICTarget struct {
	Node   string `json:"node"`
	Socket int    `json:"socket"`
	// Workers lists the receiving worker for each listener. It is empty if the connection belongs to another node.
	Workers []QUICWorker `json:"workers,omitempty"`
}

// QUICWorker is the thread that reads a UDP socket of a listener.
type QUICWorker struct {
	Listener string `json:"listener"`
	Name     string `json:"name"`
	PID      int    `json:"pid"`
	Thread   int    `json:"thread"`
	State    string `json:"state"`
}

// RouteVerdict reports whether a route matches, with the reason.
type RouteVerdict struct {
	Index   int    `json:"index"`
	Line    int    `json:"line"`
	File    string `json:"file,omitempty"` // the included file that defines the route, if any
	Match   string `json:"match"`
	Matches bool   `json:"matches"`
	Why     string `json:"why"`
}

// BackendChoice reports whether a backend can be selected, with the reason.
type BackendChoice struct {
	ID       string `json:"id"`
	Eligible bool   `json:"eligible"`
	Weight   int    `json:"weight"`
	Why      string `json:"why"`
}

// Version describes the running program.
type Version struct {
	Version string `json:"version"`
	Go      string `json:"go"`
	API     int    `json:"api"`
}
