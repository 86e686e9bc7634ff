package node

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/daemon/internal/readiness"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// Supervisor starts and watches the worker processes, and owns every listening socket.
type Supervisor interface {
	// Apply opens missing sockets, lets every worker build the update, calls Persist and
	// switches: all workers or none.
	Apply(context.Context, Update) error
	Adopted() map[string][]byte // files of the configuration that adopted workers serve
	SetState(state.State)       // does not wait for the workers
	// Hold keeps the workers from accepting connections, or ends that. It does not wait.
	Hold(bool)
	// AwaitState returns when every worker has the last state, or at the end of the context
	// with the workers that lack it.
	AwaitState(context.Context) (lacking []string)
	// Upgrade replaces the workers by those of a binary ("": the path of lbd at its start),
	// and returns when they serve.
	Upgrade(ctx context.Context, binary string) error
	Unapplied(*config.Config) []string // keys that the running workers cannot apply
	// DrainWorker starts or ends the drain of a worker. Errors: ErrNoWorker, ErrLastWorker.
	DrainWorker(ctx context.Context, name string, drain bool) error
	// CloseListener closes the sockets of a listener, keeps its connections, and reports
	// whether there were any sockets. OpenListener opens them again.
	CloseListener(ctx context.Context, name string) (closed bool, err error)
	OpenListener(ctx context.Context, name string) error
	Stats() stats.Stats // totals, including ended workers
	// PurgeCache removes stored responses of the HTTP cache from all workers.
	PurgeCache(context.Context, api.CachePurge) error
	Workers() []api.Worker
	Sockets() []steering.SteeredBind
	PathProblems() []api.Problem
	Notes() []string          // about workers that run in an unexpected way
	Changed() <-chan struct{} // a token after a change of Workers or Sockets; several changes may share one
	Events() <-chan lb.Event
}

// Certificates obtains certificates from a CA by itself.
type Certificates interface {
	// Files returns these certificates, and what else the workers need for them, by their names among
	// the files of a configuration.
	Files(*config.Config) map[string][]byte
	Applied(*config.Config, map[string][]byte) // reports the configuration and all files that the workers serve
	Changed() <-chan struct{}                  // a token when Files returns other contents than the workers have
	Wake()                                     // after a change of the cluster; does not block
	Samples() []stats.Sample
}

// Update is a configuration for the workers. They parse Document themselves, with the same
// filters, and read Files. Config is the result of the node's own parser.
type Update struct {
	Generation uint64
	File       string // name of the document in messages
	Document   []byte
	Files      map[string][]byte // by path: every file that the configuration names
	Config     *config.Config
	Drained    []string    // listeners that stay closed; open sockets stay open
	State      state.State // of the first workers, until SetState: the operator overrides
	// Persist is called once, after every worker has built the update, and before any
	// worker switches to it. An error leaves everything unchanged.
	Persist func() error
	// Rehearsal discards the configuration when the workers have built it. New addresses are bound, but get no connections.
	Rehearsal bool
	// Built, if set, receives the result of each worker. Calls may be concurrent.
	Built func(worker string, pid int, took time.Duration, err error)
	// BeforeAccept, if set, is called when the first workers run the configuration, and before they accept
	// connections. Adopted workers already do, so they cause no call.
	BeforeAccept func()
	// FullState replaces State for workers that take over from adopted ones. Only the first Apply may call it.
	FullState func() state.State
}

// Datapath is the fast path in the kernel.
type Datapath interface {
	Apply(steering.Steering) error // the same Steering twice writes nothing the second time
	Fastpath() Fastpath
	Explain(steering.Tuple) Path
	SilentPeers() []netip.Addr // peers whose datapath sends no heartbeat replies
	CutOffPeers() []netip.Addr // those of them that may be alive
	DeadPeers() []netip.Addr   // those of them without a sign of life for 14 s
	// PinnedFlows lists the connections of this node outside its rows. EndNATFlows removes all flows
	// of NAT services, and returns their number.
	PinnedFlows() ([]steering.PinnedFlow, error)
	EndNATFlows() (int, error)
	NATFlows() map[lb.BackendID]int // open flows of NAT services, counted after the last Apply
	Samples() []stats.Sample
}

// Announcer replies to ARP and neighbour discovery for VIPs. Its creator sends its events to
// Node.Note.
type Announcer interface {
	Assign(steering.Assignment) // does not wait
	Report() steering.ClaimReport
}

// Fastpath describes how the fast path runs, with the reason for a limitation.
type Fastpath struct {
	Mode       string            // native | generic | sk_lookup | off
	Loaded     bool              // the programs are in the kernel, even if the mode is off
	Interfaces map[string]string // interface -> native | generic | off
	Reason     string            // why it is not the best mode; "": it is
	Problems   []string          // problems that an operator can fix
	Notes      []string          // limitations that this host cannot avoid
}

// Forwards reports whether an interface has the XDP program.
func (f Fastpath) Forwards() bool {
	attached := func(mode string) bool { return mode == string(lb.FastpathNative) || mode == string(lb.FastpathGeneric) }
	return attached(f.Mode) || slices.ContainsFunc(slices.Collect(maps.Values(f.Interfaces)), attached)
}

// Readiness decides whether this node withdraws from the traffic of its cluster. It calls Node.Wake after a change.
type Readiness interface {
	State() readiness.State
	Wake() // after a new Snapshot; does not block
}

// Path describes how the datapath handles a flow.
type Path struct {
	Err     error     // the programs could not run
	Reason  lb.Reason // of their verdict; "": no XDP program runs
	Dropped bool      // by that verdict

	VIP   string   // "": no VIP matches, and the packet passes unchanged
	Row   int      // -1: none
	Chain []string // names of the owners of the row, the current one first
	Node  string   // the other node that gets the packet, or ""
	Slot  int      // -1: none on this node
	Why   []string // one sentence per decision

	Service string // the L4 service of the flow; "": workers serve it
	Backend string // backend for new flows of the service
}

// Monitor checks backends. Its creator sends its changes to Node.Note.
type Monitor interface {
	// Update replaces the targets, except those of the unchanged pools.
	Update(targets []plan.Target, unchanged map[string]bool)
	// Results returns the targets that are down or busy, and for each pool those that are up. The caller owns the maps.
	Results() (failing map[lb.BackendID]lb.Health, up map[string]state.AddressSet)
	Reports() []api.HealthReport // sorted by identity
}

// Discovery finds backends that a configuration does not list by address. Its creator sends
// its events to Node.Note.
type Discovery interface {
	// Recall provides the saved results of an earlier process, by source.
	Recall(map[string][]config.Backend)
	Follow([]config.Discovery)  // replaces the sources; does not wait
	Refresh([]config.Discovery) // looks up those in DNS again; does not wait
	// Await adds sources, and returns when each was queried once, or ctx ends.
	Await(context.Context, []config.Discovery)
	Found(config.Discovery) []config.Backend // the last good result; nil: none yet
	Changed() <-chan struct{}                // a token after a result or a change of a source's state; several changes may share one
	Sources() []api.SourceStatus             // by name
}

// Speaker announces addresses to routers. Its creator sends its events to Node.Note.
type Speaker interface {
	// Announce changes the routers and the announced addresses, and does not wait for the
	// routers.
	Announce(*config.BGPSettings, []netip.Addr)
	Peers() []api.BGPPeer // by address
}

// Cluster is the membership of this node in a cluster. Its creator sends its events to
// Node.Note.
type Cluster interface {
	SetReady(bool)            // whether this node can serve
	SetTrial(int)             // see steering.Member.Trial
	SetWeight(int)            // weight in the next epoch; 0 drains
	Epochs() []steering.Epoch // newest first; do not modify them
	Peers() []api.Peer        // by name, this node included
	Roster() []api.Peer       // Peers, and the members that only an earlier process has met
	Dismiss(name string)      // lets a dead member count as one that has left
	Forget([]uint64)          // removes exactly these earlier epochs, by digest
	Changed() <-chan struct{} // a token after a change of Epochs or Peers; several changes may share one
	Seed() [16]byte           // key of the row hash
	Tags() []uint32           // authenticate tunnel packets
	CacheSecrets() [][]byte   // authenticate the nodes of a shared HTTP cache
	FileSecrets() [][]byte    // protect the files of the shared configuration
	Samples() []stats.Sample  // metrics of gossip

	// Records that members publish about themselves.
	gossip.Transport
}
