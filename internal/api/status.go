package api

import (
	"net/netip"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Problem describes something that makes a node degraded, and how to fix it.
type Problem struct {
	Subject Subject `json:"subject"`
	Text    string  `json:"text"`
	Do      string  `json:"do,omitempty"` // the next step for an operator

	// Kind is used to recognise the same problem on several nodes when the numbers in Text differ.
	Kind string `json:"kind,omitempty"`
	// Listener and Pool say where the attempts of an outage or the requests of a failing route are lost, as far as known.
	Listener string `json:"listener,omitempty"`
	Pool     string `json:"pool,omitempty"`
	// Pages means that clients get no service, so that the problem should wake somebody. The node that found it exports lbd_outage.
	Pages bool `json:"-"`
	// Nodes lists, in a cluster status, the nodes that have the problem. It is nil if only the responding node has it.
	Nodes []string `json:"nodes,omitempty"`

	// PartOf names the possible causes of this problem, by their Subject. If one of the causes is also reported, this
	// problem moves into the cause's Related list. That way, one fault appears only once.
	PartOf  []Subject `json:"part_of,omitempty"`
	Related []string  `json:"related,omitempty"` // further symptoms of the same fault, a sentence each
}

// KindReverted is the Problem.Kind that a supervisor reports when it keeps running because its successor failed.
const KindReverted = "reverted"

// KindUnusable is the Problem.Kind of a pool that cannot serve, and of workers that accept no connections.
const KindUnusable = "unusable"

// Worker describes one worker process.
type Worker struct {
	Node string `json:"node,omitempty"` // set only in a cluster-wide list
	// Name is SET.POSITION, such as 2.0. Each start and each upgrade of lbd creates a worker
	// set with the next number.
	Name        string    `json:"name"`
	PID         int       `json:"pid"`
	State       string    `json:"state"`       // starting | ready | stuck | draining | lingering | drained | down
	Slots       []int     `json:"slots"`       // slots that it accepts on now
	Connections int       `json:"connections"` // client connections at the last poll
	Generation  uint64    `json:"generation"`
	Version     string    `json:"version,omitempty"`
	Since       time.Time `json:"since,omitzero"`    // when the process started, or when this supervisor adopted it
	Restarts    int       `json:"restarts"`          // how often the worker at this position was restarted
	Adopted     bool      `json:"adopted,omitempty"` // an earlier supervisor started it
	Detail      string    `json:"detail,omitempty"`
	// Lagging is set if the worker's event loops are falling behind: for most of the last few seconds, they ran more
	// than 100 ms late.
	Lagging bool `json:"lagging,omitempty"`
	// RSASigner is "libcrypto" while lbd-signer makes the worker's RSA signatures, and "go" while the worker makes them
	// itself. It is empty if no RSA key is in use.
	RSASigner string `json:"rsa_signer,omitempty"`
	// A QUIC connection ID contains the number of the UDP socket that serves the connection. QUICSockets holds this
	// worker's socket numbers, as QUICSockets[listener][thread].
	QUICSockets map[string][]uint16 `json:"-"`
}

// Refusal says why a health check failed, in cases where the server may still be alive. It is zero if the check passed,
// or failed in any other way.
type Refusal uint8

// The refusals.
const (
	WrongRole  Refusal = iota + 1 // a database does not have the role that the check requires
	Declined                      // an error response such as status 503, or a reply without the expected text
	Full                          // the server reports that it is at a limit
	Silent                        // it accepts the connection, but does not respond in time
	Backlogged                    // the probe's connect timed out, but the server still responds to requests
	NotProbed                     // this node lacks a port, a descriptor, memory or the program's function for the probe
)

// HealthReport is the state of a backend that has a health check.
type HealthReport struct {
	ID     terms.BackendID
	Health terms.Health
	Since  time.Time // when Health last changed; zero while it is unknown
	Reason string    // the result that caused the change
	Streak int       // equal results in a row, the last one included
	Checks uint64    // since the backend was configured
	Fails  uint64
	Last   []CheckResult // at most 8, newest first

	// UpSince is set only for a backend that was up before its latest change of Health. The backend was then up from
	// UpSince until Since.
	UpSince time.Time

	// Recovering is set for a backend that is still down, but has failed no probe since it was returned to service.
	Recovering bool

	ByPeers            bool // other nodes check the backend, and this node uses their results
	Disputed           bool // this node finds the backend down or busy, but all other reporting nodes find it up
	PeersUp, PeersDown int  // how many other nodes recently found the backend up, and how many down

	AsksToDrain bool `json:"-"` // the last response had a status from check.drain
}

// ReasonRestored is the HealthReport.Reason of a result that the previous supervisor has found.
const ReasonRestored = "result from before the restart"

// Fix returns advice on how to fix the last failed check, or "" if the latest result has no advice.
func (r HealthReport) Fix() string {
	if r.ByPeers || len(r.Last) == 0 {
		return ""
	}
	return r.Last[0].Fix
}

// Detail returns the detail of the last check result, or "" if there is none. While a failing backend has not yet passed
// enough checks, it returns that of the last failed one.
func (r HealthReport) Detail() string {
	if r.ByPeers {
		// Ignore this node's own last probe, which is old and may contradict what the peers have found.
		return r.Reason
	}
	if len(r.Last) == 0 {
		return ""
	}
	for _, result := range r.Last {
		if !result.OK && r.Health.Fails() {
			return result.Detail
		}
	}
	return r.Last[0].Detail
}

// CheckResult is the result of one health check.
type CheckResult struct {
	Time   time.Time     `json:"time"` // start of the check
	OK     bool          `json:"ok"`
	Took   time.Duration `json:"took_ns"`
	Detail string        `json:"detail"` // such as "status 200" or "connect: connection refused"

	Fix     string  `json:"-"` // advice, if the failure points to the settings rather than to the backend
	Refusal Refusal `json:"-"`
	// Reached is set on a failed check if the backend accepted the connection or replied. It shows that the network is
	// not at fault.
	Reached bool `json:"-"`
}

// SourceStatus is the state of a source of discovered backends.
type SourceStatus struct {
	Name     string // such as "dns app.internal:80"
	Backends int    // number of backends in the last good result
	Skipped  int    // unusable entries in that result
	Reasons  string // why the first few of them were skipped
	Answered time.Time
	Failing  time.Time // when lookups began to fail; zero if the last one succeeded
	Err      error     // the error from the last lookup
	Missing  bool      // a DNS server has responded at least once that the name has no address
	// Gone is set once DNS has said for 30 s that the name has no address. If DNS has said so from the start, Gone is
	// set at once.
	Gone     bool
	Lookups  uint64
	Failures uint64
}

// Peer is a node as gossip reports it.
type Peer struct {
	steering.Member
	State  PeerState
	Ready  bool      // the node reports that it can serve
	Listed bool      // it is in the current epoch
	View   uint16    // digest of its epoch list; nodes with the same digest steer flows alike
	Since  time.Time // when State last changed
	Self   bool      // it is this node

	Supervised bool `json:"-"` // its last heartbeat shows that its supervisor runs
}

// PeerState is the state of a node according to gossip and heartbeats.
type PeerState string

// The states of a peer.
const (
	PeerAlive        PeerState = "alive"
	PeerUnresponsive PeerState = "unresponsive" // it serves traffic, but its supervisor does not answer gossip
	PeerDead         PeerState = "dead"         // did not respond in time
	PeerLeft         PeerState = "left"         // announced that it leaves
)

// Serves reports whether a peer in this state can take traffic.
func (s PeerState) Serves() bool { return s == PeerAlive || s == PeerUnresponsive }

// Unreachable reports whether a peer in this state is still a member of the cluster, but cannot be reached with
// commands.
func (s PeerState) Unreachable() bool { return s == PeerDead || s == PeerUnresponsive }

// GossipRecord is what a member publishes about itself on one topic.
type GossipRecord struct {
	Member   string
	Part     string
	Alive    bool // the member is alive; true for this node
	Body     []byte
	Received time.Time // when its newest version arrived, on this node's monotonic clock
}

// Certificate is a certificate that a node presents to the clients of a listener or to the
// backends of a pool.
type Certificate struct {
	Listener  string    `json:"listener,omitempty"` // empty if the certificate is presented to the backends of Pool
	Pool      string    `json:"pool,omitempty"`
	Default   bool      `json:"default,omitempty"` // for clients that request no name, or an unknown one
	Subject   string    `json:"subject"`
	Names     []string  `json:"names"` // DNS names and IP addresses
	Issuer    string    `json:"issuer"`
	Serial    string    `json:"serial"`
	Key       string    `json:"key"` // such as ECDSA P-256 or RSA 2048
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
	File      string    `json:"file"`
	Shared    bool      `json:"shared,omitempty"`  // lbd uses the shared configuration's copy of File
	Renewal   *Renewal  `json:"renewal,omitempty"` // nil if the certificate comes from a file
	Nodes     []string  `json:"nodes,omitempty"`   // in a cluster's list, the nodes that have the certificate; nil means all
}

// IsPlaceholder reports whether the certificate is self-signed, and stands in for one that the CA has not issued yet.
func (c Certificate) IsPlaceholder() bool { return c.Renewal != nil && !c.Renewal.Issued }

// OverdueAt returns when the certificate should have been renewed: with a sixth of its life left, but at most 14 days.
func (c Certificate) OverdueAt() time.Time {
	return c.NotAfter.Add(-min(c.NotAfter.Sub(c.NotBefore)/6, 14*24*time.Hour))
}

// CriticalAt returns when the certificate's near end becomes a problem: with a twentieth of its life left, but at most a day.
func (c Certificate) CriticalAt() time.Time {
	return c.NotAfter.Add(-min(c.NotAfter.Sub(c.NotBefore)/20, 24*time.Hour))
}

// Renewal is the state of a certificate that lbd obtains from a CA.
type Renewal struct {
	CA       string    `json:"ca"`              // URL of its ACME directory
	Node     string    `json:"node"`            // the node that orders the certificate
	Issued   bool      `json:"issued"`          // while false, clients get a self-signed certificate
	Next     time.Time `json:"next,omitzero"`   // time of the next order
	Reason   string    `json:"reason"`          // why Next was chosen
	Failures int       `json:"failures"`        // consecutive failed orders
	Error    string    `json:"error,omitempty"` // why the last order failed
	Do       string    `json:"do,omitempty"`    // the next step for an operator
}

// BGPPeer is the state of the session with a router.
type BGPPeer struct {
	Address   netip.Addr   `json:"address"`             // zero until a router has responded on Interface
	Interface string       `json:"interface,omitempty"` // set for an unnumbered session
	AS        uint32       `json:"as"`
	State     string       `json:"state"`           // connecting | open sent | open confirm | established
	Since     time.Time    `json:"since"`           // when State last changed
	VIPs      []netip.Addr `json:"vips"`            // the VIPs for which this node has given the router a route
	Sessions  uint64       `json:"sessions"`        // established since the start of lbd
	BFD       string       `json:"bfd,omitempty"`   // down | init | up; empty if BFD is not configured
	Error     string       `json:"error,omitempty"` // the last error
	Do        string       `json:"do,omitempty"`    // what an operator should do about Error
	Failed    time.Time    `json:"failed,omitzero"` // time of the error

	Problems []Problem `json:"-"` // what is currently wrong with the session
}

// Name identifies the router as the configuration does.
func (p BGPPeer) Name() string {
	if p.Interface != "" {
		return p.Interface
	}
	return p.Address.String()
}

// IsRoutine reports whether an event is just cluster bookkeeping. Every membership change causes several epoch events
// on every node, so a list of limited length should drop these before other events.
func IsRoutine(e terms.Event) bool { return strings.HasPrefix(e.Kind, "epoch.") }
