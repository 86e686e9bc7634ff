// Package lb has the types that several packages of the load balancer share: the members
// of a cluster (Member, Epoch), observed state (Health, State, Stats), and the reason codes
// of every drop, refusal, retry and fallback. Package config has the configuration.
//
// It imports no other package of the project, so every package can import it. Values are
// plain data and never change after they are built.
package lb

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// Protocol is the transport protocol of a VIP or a Service: its IANA number.
type Protocol uint8

// The transport protocols that Cirque steers.
const (
	TCP Protocol = 6
	UDP Protocol = 17
)

func (p Protocol) String() string {
	switch p {
	case TCP:
		return "tcp"
	case UDP:
		return "udp"
	}
	return "protocol " + strconv.Itoa(int(p))
}

// VIP is an address, port and protocol that this node serves although no interface owns the
// address. Port 0 stands for every port.
type VIP struct {
	Addr     netip.Addr
	Port     uint16
	Protocol Protocol
}

func (v VIP) String() string {
	return netip.AddrPortFrom(v.Addr, v.Port).String() + "/" + v.Protocol.String()
}

// Tuple identifies a flow by the addresses and ports in the client's packets.
type Tuple struct {
	Protocol Protocol
	Src, Dst netip.AddrPort
}

func (t Tuple) String() string {
	return t.Protocol.String() + " " + t.Src.String() + " > " + t.Dst.String()
}

// Rows is the number of hash buckets that flows fall in: a prime, the same in
// every epoch and on every node.
const Rows = 65537

// BootID is a random id of a datapath, kept in run_dir on tmpfs: a restart of lbd keeps it,
// and a reboot of the host changes it.
type BootID [8]byte

// Member is a node as an Epoch lists it.
type Member struct {
	Name    string     `json:"name"`
	Boot    BootID     `json:"boot"`
	Address netip.Addr `json:"address"` // receives tunnel packets
	Weight  int        `json:"weight"`  // configured slots; 0: no new flows
}

// Epoch is an agreed list of members. Epochs are ordered by (Counter, Origin), and the
// greatest one is current. Members are sorted by name.
type Epoch struct {
	Counter uint64   `json:"counter"`
	Origin  string   `json:"origin"` // the member that created it
	Members []Member `json:"members"`
}

// Compare orders epochs by (Counter, Origin).
func (e Epoch) Compare(o Epoch) int {
	return cmp.Or(cmp.Compare(e.Counter, o.Counter), cmp.Compare(e.Origin, o.Origin))
}

// SameMembers reports whether both epochs list the same members with the same
// boot ids, addresses and weights.
func (e Epoch) SameMembers(o Epoch) bool { return slices.Equal(e.Members, o.Members) }

// Digest identifies the content of the epoch: 64-bit FNV-1a over its fields.
func (e Epoch) Digest() uint64 {
	h := fnv.New64a()
	var n [8]byte
	number := func(v uint64) { binary.BigEndian.PutUint64(n[:], v); h.Write(n[:]) }
	text := func(s string) { number(uint64(len(s))); h.Write([]byte(s)) }
	number(e.Counter)
	text(e.Origin)
	for _, m := range e.Members {
		text(m.Name)
		h.Write(m.Boot[:])
		text(m.Address.String())
		number(uint64(m.Weight))
	}
	return h.Sum64()
}

// View is the 16-bit digest of an ordered epoch list (newest first): two nodes
// with equal views derive equal rows. 0 is never a view of a non-empty list.
func View(epochs []Epoch) uint16 {
	if len(epochs) == 0 {
		return 0
	}
	h := fnv.New64a()
	var n [8]byte
	for _, e := range epochs {
		binary.BigEndian.PutUint64(n[:], e.Digest())
		h.Write(n[:])
	}
	s := h.Sum64()
	return max(1, uint16(s^s>>16^s>>32^s>>48))
}

// Steering is the complete input of a datapath. Applying the same Steering twice writes
// nothing the second time.
type Steering struct {
	Self string // name of this node in Epochs; "" or unlisted: it owns no row
	VIPs []VIP  // addresses that the XDP program steers; other packets pass unchanged
	// LocalOnly lists the VIPs that some member does not serve yet: new connections stay on
	// the node that receives them. RecentlyLocalOnly lists VIPs that were in this state
	// until recently, and may have such connections.
	LocalOnly, RecentlyLocalOnly []VIP
	// Withdrawn lists the VIPs whose listeners drain on this node: new connections go to
	// the members in FailoverTo. RecentlyWithdrawn lists VIPs that were in this state until
	// recently.
	Withdrawn, RecentlyWithdrawn []VIP
	FailoverTo                   []string
	// Fragments lists the addresses that accept fragments. The rows of their packets ignore
	// ports.
	Fragments []netip.Addr
	// QUIC lists the VIPs whose packets go to the node that their connection ID names. QUICSecret
	// is that of State.
	QUIC       []VIP
	QUICSecret []byte
	// ForwardLimit bounds the segments without a local connection that a CPU forwards to
	// previous owners per second; 0: no limit.
	ForwardLimit int
	// Gone lists members that are dead, so no packet is forwarded to them.
	Gone   []string
	Epochs []Epoch // newest first; empty: every row belongs to this node
	Seed   [16]byte
	// Tags authenticate tunnel packets: the tag of the current key first, then that of a
	// key in rotation. Empty: no tunnel packet is accepted.
	Tags []uint32
	// Binds lists the listeners that sk_lookup serves. New connections go to live slots, or
	// to all slots if none is live.
	Binds []SteeredBind
	// Services lists the L4 services. Only the VIPs of NAT services are part of VIPs as well.
	Services []SteeredService
	// Sources lists the properties of client networks.
	Sources []SteeredSource
	Limits  SourceLimits
}

// SourceLimits bounds the packets and SYNs that one source may send to VIPs per second; 0:
// no limit.
type SourceLimits struct{ Packets, SYNs int }

// SteeredSource has the properties of a client network. The longest matching prefix
// applies.
type SteeredSource struct {
	Prefix  netip.Prefix
	Blocked bool // its packets to VIPs are dropped
	Exempt  bool // neither limited nor blocked by a wider prefix
	Trusted bool // a backend decapsulates tunnel packets from here
}

// SteeredService is an L4 service as the datapath uses it.
type SteeredService struct {
	Name     string
	VIP      VIP
	Forward  string // ipip | gue | l2 | nat
	ByClient bool   // all flows of a client go to one backend
	// FlowTimeout is how long existing connections keep their backend after the shares of
	// the backends changed.
	FlowTimeout time.Duration
	// IdleTimeout is how long a flow of a NAT service lasts without a packet.
	IdleTimeout time.Duration
	Backends    []SteeredBackend
}

// IsNAT reports whether nodes translate the flows of the service, and get its replies.
func (s SteeredService) IsNAT() bool { return s.Forward == "nat" }

// SteeredBackend is a backend of a SteeredService.
type SteeredBackend struct {
	ID         BackendID
	Address    netip.Addr
	Port       uint16 // for a NAT service; otherwise 0, because packets keep their port
	Weight     int    // relative share of new flows
	TakesNew   bool   // false: the other backends get its share
	KeepsFlows bool   // its connections stay, because it is up or unchecked
}

// SteeredBind is one bound address and port with its listening sockets.
type SteeredBind struct {
	Bind    netip.AddrPort // an unspecified address stands for every local one
	Sockets []int          // by slot: file descriptor of the listening socket, or -1
	Live    []bool         // by slot: whether it takes new connections
	// Unattended: no thread of any worker runs. The slots stay live, so connections wait in their queues.
	Unattended bool
}

// Health is the observed state of a backend. Unknown counts as up.
type Health uint8

// The states of a backend.
const (
	Unknown Health = iota
	Up
	Down
)

func (h Health) String() string { return [...]string{"unknown", "up", "down"}[min(h, Down)] }

// MarshalText writes the state's name.
func (h Health) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText reads a state's name; anything unknown is Unknown.
func (h *Health) UnmarshalText(b []byte) error {
	*h = Unknown
	switch string(b) {
	case "up":
		*h = Up
	case "down":
		*h = Down
	}
	return nil
}

// BackendID identifies a backend by pool and address; its weight is no part of it. The text
// form is "pool/address".
type BackendID struct {
	Pool    string
	Address string
}

func (id BackendID) String() string { return id.Pool + "/" + id.Address }

// MarshalText writes "pool/address".
func (id BackendID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText reads "pool/address"; the pool's name holds no slash.
func (id *BackendID) UnmarshalText(b []byte) error {
	pool, address, _ := cutSlash(string(b))
	*id = BackendID{pool, address}
	return nil
}

func cutSlash(s string) (before, after string, found bool) {
	for i := range len(s) {
		if s[i] == '/' {
			return s[:i], s[i+1:], true
		}
	}
	return s, "", false
}

// Admin is an operator override for a backend. It has priority over the configuration,
// survives restarts, and appears in the status.
type Admin struct {
	Drain bool      `json:"drain,omitempty"` // no new requests; current ones finish
	Since time.Time `json:"since,omitzero"`  // start of the drain
	Cut   bool      `json:"cut,omitempty"`   // drain.timeout is over: current requests are cut
	// KeepSessions: the drain has lasted for less than half of drain.timeout, so the backend still
	// gets the requests of its sticky sessions.
	KeepSessions bool `json:"keep_sessions,omitempty"`
	Disable      bool `json:"disable,omitempty"` // no new requests; current ones are cut
	Weight       *int `json:"weight,omitempty"`  // replaces the configured weight
}

// State is the input of the workers besides the configuration: observed health and operator
// overrides. A backend that is not listed is Unknown.
type State struct {
	Health map[BackendID]Health `json:"health,omitempty"` // only Down has an effect, so the supervisor omits the others
	Admin  map[BackendID]Admin  `json:"admin,omitempty"`
	// Draining: the node leaves; responses carry Connection: close, HTTP/2
	// connections get GOAWAY.
	Draining bool `json:"draining,omitempty"`
	// Cut: the drain has lasted longer than drain.timeout; client connections
	// that are still open are closed.
	Cut bool `json:"cut,omitempty"`
	// Moved are clients whose rows have another owner. Their connections drain, so that they end
	// between two requests before they become Stragglers.
	Moved []netip.AddrPort `json:"moved,omitempty"`
	// Stragglers are clients whose connections have to close, because no epoch leads their
	// packets to this node any longer.
	Stragglers []netip.AddrPort `json:"stragglers,omitempty"`
	// Listeners lists the listeners that drain: new connections are rejected, and open ones
	// are asked to close. True: drain.timeout is over, and the remaining connections are
	// closed.
	Listeners map[string]bool `json:"listeners,omitempty"`
	// SessionKey is the secret of the cookies of sticky sessions, equal on all nodes; nil: each
	// process creates its own.
	SessionKey []byte `json:"session_key,omitempty"`
	// QUICSecret is the secret of connection IDs and resets, equal on all nodes; nil: no listener
	// has HTTP/3. Workers get it with their UDP sockets.
	QUICSecret []byte `json:"-"`
	// Canaries has the share of the requests that each canary gets, from 0 to 1, by config.Promote.ID.
	// It replaces the weights of the split.
	Canaries map[string]float64 `json:"canaries,omitempty"`
	// Cache lists the nodes that share the HTTP cache; nil: this node does not share its own.
	Cache *CacheSharing `json:"cache,omitempty"`
}

// Sample is one metric value, cumulative since its worker began unless Gauge.
// The name is the Prometheus name; Labels are name, value, name, value…
type Sample struct {
	Name    string   `json:"n"`
	Labels  []string `json:"l,omitempty"`
	Gauge   bool     `json:"g,omitempty"`
	Shared  bool     `json:"s,omitempty"` // all workers report the same value, so it is not added up
	Value   float64  `json:"v,omitempty"`
	Buckets []Bucket `json:"b,omitempty"` // a histogram: Value is the sum of all observations
	Count   uint64   `json:"c,omitempty"` // a histogram's number of observations
}

// Bucket is the cumulative count of observations of at most Le.
type Bucket struct {
	Le float64 `json:"le"`
	N  uint64  `json:"n"`
}

// BackendLoad is the current use of a backend by one worker.
type BackendLoad struct {
	ID          BackendID `json:"id"`
	Active      int       `json:"active"`      // requests and tunnels in progress
	Connections int       `json:"connections"` // open, idle ones included
	Requests    uint64    `json:"requests"`    // since the worker started
	Failures    uint64    `json:"failures"`    // failed attempts and 5xx responses
	Latency     *Timing   `json:"latency,omitempty"`
	Ejected     *Ejection `json:"ejected,omitempty"`

	// In a sum of several workers' loads.
	Workers  int `json:"workers,omitempty"`  // workers that have the backend now
	Ejecting int `json:"ejecting,omitempty"` // of these, workers that ejected it
}

// Timing is a histogram of response times. Counts[i] has those of at most TimingBounds[i]
// seconds and more than the bound before; the last count has the rest.
type Timing struct {
	Counts []uint64 `json:"n"`
	Sum    float64  `json:"sum"` // in seconds
}

// TimingBounds are in seconds: a proxied request takes 0.2 ms at best, and the
// default time-out is 60 s.
var TimingBounds = [...]float64{.00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

// Add returns the sum of both. It drops o if a version with other bounds wrote it.
func (t *Timing) Add(o *Timing) *Timing {
	switch {
	case t == nil:
		return o
	case o == nil || len(t.Counts) != len(o.Counts):
		return t
	}
	sum := &Timing{Counts: slices.Clone(t.Counts), Sum: t.Sum + o.Sum}
	for i, n := range o.Counts {
		sum.Counts[i] += n
	}
	return sum
}

// Ejection excludes a backend that failed too often from the requests of one worker for a
// while.
type Ejection struct {
	Reason Reason    `json:"reason"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until"`
	Times  int       `json:"times"` // ejections in a row, this one included; each lasts longer
}

// Stats is the report of one worker. Counters start with the worker.
type Stats struct {
	Samples     []Sample      `json:"samples"`
	Backends    []BackendLoad `json:"backends"`
	Connections int           `json:"connections"` // client connections open now
	Requests    int           `json:"requests"`    // requests in progress now
	NATFlows    int           `json:"-"`           // the part of Connections that the fast path translates

	Canaries map[string]CanaryOutcomes `json:"canaries,omitempty"` // by config.Promote.ID
}

// CertificateRequest is the request of a client for a domain that has no certificate.
type CertificateRequest struct {
	Domain  string     `json:"domain"`
	Network netip.Addr `json:"network"` // of the client, whose share of the queues it uses
}

// Rejection is a malformed request that a worker rejected.
type Rejection struct {
	Time     time.Time      `json:"time"`
	Listener string         `json:"listener"`
	Client   netip.AddrPort `json:"client"`
	Version  string         `json:"version"`
	Status   int            `json:"status"` // of the response, even if it could not be sent
	Reason   Reason         `json:"reason"`
	Error    string         `json:"error"` // the rule that the request violates
	Head     Excerpt        `json:"head"`  // the first bytes, without passwords and cookies
}

// Excerpt is a part of a message as a client sent it. Its text form is quoted like a string
// in Go, so that it cannot control a terminal.
type Excerpt []byte

func (e Excerpt) String() string { return strconv.Quote(string(e)) }

// MarshalText writes the quoted form.
func (e Excerpt) MarshalText() ([]byte, error) { return []byte(e.String()), nil }

// UnmarshalText reads the quoted form.
func (e *Excerpt) UnmarshalText(b []byte) error {
	text, err := strconv.Unquote(string(b))
	*e = Excerpt(text)
	return err
}

// Crash describes a worker that ended unexpectedly.
type Crash struct {
	Time    time.Time `json:"time"`
	Worker  string    `json:"worker"` // Worker.Name
	PID     int       `json:"pid"`
	Version string    `json:"version"`
	Started time.Time `json:"started"`
	How     string    `json:"how"`            // the signal or exit status
	Said    string    `json:"said,omitempty"` // the last output of the Go runtime: a panic and its stacks
	Recording
}

// Recording is the content of a worker's flight recorder at its end.
type Recording struct {
	Begun    uint64            `json:"begun"` // requests since the worker started
	Ended    uint64            `json:"ended"`
	Failed   uint64            `json:"failed"`   // of these, 5xx responses and requests without a response
	Requests []RecordedRequest `json:"requests"` // the last ones of each thread, newest first
}

// RecordedRequest is one request in a recorder; long texts are cut.
type RecordedRequest struct {
	Time     time.Time     `json:"time"`
	Thread   int           `json:"thread"`
	Method   string        `json:"method"`
	Listener string        `json:"listener"`
	Route    string        `json:"route"`
	Path     string        `json:"path"` // without the query
	UnderWay bool          `json:"under_way,omitempty"`
	Status   int           `json:"status,omitempty"` // 0: in progress, or no response
	Took     time.Duration `json:"took,omitempty"`
}

// Event is a state change that concerns operators: an ejection, a drain, an epoch, a
// fallback.
type Event struct {
	Seq     uint64    `json:"seq"` // number in the events of its node, from 1; 0: not recorded yet
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`    // noun.verb: backend.down, worker.exit, epoch.created
	Subject string    `json:"subject"` // the affected object
	Reason  Reason    `json:"reason,omitempty"`
	Detail  string    `json:"detail,omitempty"`
}
