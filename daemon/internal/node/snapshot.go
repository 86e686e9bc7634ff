package node

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/daemon/internal/readiness"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Snapshot is the state of a node at one moment. It is immutable.
type Snapshot struct {
	running running
	banned  banView

	Version    string
	Started    time.Time
	Serving    bool // the first configuration is applied
	Name       string
	Generation Generation
	Since      time.Time // when the generation took effect
	Owner      datadir.Owner
	File       string // the path of the configuration file, or "Program.Config" if there is no file
	Config     *config.Config
	Overrides  datadir.Overrides
	State      state.State // the state sent to the workers
	Ready      bool
	Stalled    bool // see plan.Desired
	Unplanned  bool // see plan.Observed
	Weight     int
	Drain      DrainStatus
	Readiness  readiness.State
	Servable   []netip.Addr // see plan.Desired

	EmptyListeners  map[string]bool       // drained listeners without connections
	ClosedListeners map[string]bool       // drained listeners without sockets
	Cuts            map[string]stats.Cuts // what each drain has ended, by the key in state.State.Drains
	Reload          Reload
	Trial           *api.Trial         // nil unless the generation awaits confirmation
	Sources         []api.SourceStatus // the status of each discovery source

	Workers          []api.Worker
	Sockets          []steering.SteeredBind
	VIPs             []steering.VIP
	Reach            []steering.Reach // sorted by VIP address
	SharedGeneration Generation       // the edit that produced the shared configuration; zero if the file owns the objects
	Drift            *api.Drift       // set if this node cannot apply the cluster's shared configuration
	// Outdated is normally empty. If this node lags behind the shared configuration, it holds the reason. The node must
	// then leave the traffic to the nodes that are up to date, if there are any.
	Outdated           string
	AwaitsSharedConfig bool // the node is starting, and delays its readiness because it may be outdated
	ConfigStatuses     map[string]ConfigStatus
	Epochs             []steering.Epoch
	Peers              []api.Peer
	Missed             []api.Peer // dead members that this process has never met, so Peers lacks them
	Moved              PinnedFlows
	Clustered          bool
	Fastpath           Fastpath

	Problems []api.Problem // problems that an operator can fix, except backend problems
	Notes    []string      // chosen modes, and limitations of this host

	abortedFlows map[terms.BackendID]int // see Node.abortedFlows
	sharesCache  bool                    // see plan.Desired
}

// DrainStatus is the state of this node's drain.
type DrainStatus struct {
	Draining bool
	Empty    bool
	Overdue  bool
	Since    time.Time
	Timeout  time.Duration
}

// Snapshot returns the newest state.
func (n *Node) Snapshot() *Snapshot { return n.snapshot.Load() }

// publish stores a snapshot. Called by the loop in Node.Run, and once by New.
func (n *Node) publish(d plan.Desired) {
	c := n.running.config
	s := &Snapshot{
		running: n.running, banned: n.banned, Version: n.opts.Version, Started: n.started, Serving: n.applied != nil,
		Name: n.booted.Node.Name, Generation: n.running.name(), Since: n.running.since,
		Owner: n.running.owner, File: n.config.origin.displayName(), Config: c,
		Overrides: n.overrides, State: d.State, Ready: d.Ready &&
			!d.Stalled, Stalled: d.Stalled, Unplanned: n.isUnplanned(), Weight: d.Weight, Trial: n.running.shownTrial(),
		Drain:           DrainStatus{n.nodeDrain.done != nil, n.nodeDrain.empty, n.nodeDrain.overdue, n.nodeDrain.since, c.Drain.Timeout},
		Cuts:            n.drainCuts(),
		EmptyListeners:  drainsThat(n.listenerDrains, (*listenerDrain).isEmpty),
		ClosedListeners: drainsThat(n.listenerDrains, (*listenerDrain).isClosed),
		VIPs:            d.Steering.VIPs, Reach: d.Reach, Sockets: d.Steering.Binds, Fastpath: n.fastpath(),
		Readiness: n.observed.readiness, Servable: d.Servable, abortedFlows: n.abortedFlows(), sharesCache: d.SharesCache,
	}
	s.SharedGeneration = cmp.Or(n.running.revision.Generation, n.running.revision.Inherited)
	if s.Serving {
		s.Workers = n.opts.Supervisor.Workers()
	}
	if n.opts.Cluster != nil {
		s.Clustered, s.Epochs, s.Peers = true, n.opts.Cluster.Epochs(), n.opts.Cluster.Peers()
		s.Missed = missedMembers(n.opts.Cluster.Roster(), s.Peers)
		s.Drift, s.ConfigStatuses = n.sharing.Drift, n.configStatuses()
		s.Outdated, s.AwaitsSharedConfig = n.outdatedFor(), !n.freshness.holdUntil.IsZero()
		s.Moved = n.countPinnedFlows()
	}
	if n.opts.Discovery != nil {
		s.Sources = n.opts.Discovery.Sources()
	}
	s.Notes = n.notes(d, s)
	n.config.report(s)
	s.Problems = slices.Concat(s.Problems, n.ownProblems(), workerProblems(s), reachProblems(d.Reach),
		clusterProblems(s), n.documentProblems(s), n.canaries.State().Problems())
	s.Problems = slices.Concat(s.Readiness.Problems, unansweredProblems(s), plan.NATProblems(c),
		s.Problems, s.Moved.problems(), n.backends.State().Problems(), n.bans.Problems())
	s.Problems, s.Notes = append(s.Problems, protectProblems(s)...), append(s.Notes, protectNotes(s)...)
	n.disagreement.addTo(s)
	n.snapshot.Store(s)
}

// ownProblems returns the problems with this host's folders, disk and datapath.
func (n *Node) ownProblems() []api.Problem {
	all := slices.Clone(n.opts.Supervisor.PathProblems())
	add := func(subject api.Subject, text, do string) {
		all = append(all, api.Problem{Subject: subject, Text: text, Do: do})
	}
	for _, line := range n.loadWarnings {
		add(api.SubjectDataDir, line, "check "+n.dataDir.Path)
	}
	if errors.Is(n.disk.err, datadir.ErrHanging) {
		add(api.SubjectDataDir, "is on a disk that hangs, so changes cannot be saved", "check the disk, and drain the node meanwhile")
	} else if n.disk.err != nil {
		add(api.SubjectDataDir, "changes and operator overrides are rejected: "+n.disk.err.Error(), datadir.WriteHint)
	}
	if n.addresses.err != nil {
		add("host", n.addresses.err.Error(), "")
	}
	if n.datapath.err != nil {
		add("fastpath", "configure the fast path: "+n.datapath.err.Error(), "run `lbctl doctor`; lbd retries every few seconds")
	}
	if f := n.fastpath(); len(n.running.config.Services) > 0 && !f.Forwards() {
		add("services", "XDP is off, so no packets are forwarded, and their VIPs are not announced: "+f.Reason, "run `lbctl doctor`")
	}
	for _, line := range n.fastpath().Problems {
		add("fastpath", line, "run `lbctl doctor`")
	}
	if n.opts.Announcer != nil {
		for _, line := range n.opts.Announcer.Report().Problems {
			add(api.SubjectL2, line, "check the interface with ip -br link, and that lbd has CAP_NET_RAW")
		}
	}
	return all
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

func workerProblems(s *Snapshot) []api.Problem {
	if !s.Serving {
		return nil
	}
	var all []api.Problem
	if slices.ContainsFunc(s.Workers, func(w api.Worker) bool { return w.Lagging }) {
		all = append(all, api.Problem{Subject: api.AboutNode.Named(s.Name), Text: "is slow: its event loops lag by more than 100 ms",
			Do: "look for what takes its CPU time (top; steal time; a CPU quota), or give it fewer connections with node.weight"})
	}
	for _, w := range s.Workers {
		if w.State == "down" || w.State == "stuck" {
			text := "is " + w.State
			if w.Detail != "" {
				text += ": " + w.Detail
			}
			all = append(all,
				api.Problem{Subject: api.AboutWorker.Named(w.Name), Text: text, Do: "check the log; lbd restarts the worker automatically"})
		}
	}
	if slots, live := plan.CountSlots(s.Sockets); slots > 0 && live == 0 {
		all = append(all, api.Problem{Subject: "workers", Text: "accept no connections on any listening socket", Do: "check the log"})
	}
	return all
}

// missedMembers returns the dead members of a roster that are not among the peers.
func missedMembers(roster, peers []api.Peer) []api.Peer {
	return slices.DeleteFunc(slices.Clone(roster), func(m api.Peer) bool {
		return m.State != api.PeerDead || slices.ContainsFunc(peers, func(p api.Peer) bool { return p.Name == m.Name })
	})
}

// Members returns the nodes that operators should see, sorted by name. A restart of this node does not hide a dead one.
func (s *Snapshot) Members() []api.Peer {
	all := slices.Concat(s.Peers, s.Missed)
	slices.SortStableFunc(all, func(a, b api.Peer) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func clusterProblems(s *Snapshot) []api.Problem {
	if !s.Clustered {
		return nil
	}
	var all []api.Problem
	met := false // whether there is another member that is not dead
	for _, p := range s.Members() {
		if !p.Self {
			met = met || p.State != api.PeerDead
		}
		if p.State == api.PeerUnresponsive {
			all = append(all,
				api.Problem{Subject: api.AboutNode.Named(p.Name), Text: "does not answer gossip; it serves traffic, but applies no changes",
					Do: "check that lbd runs on that host, and that the port of cluster.bind is open"})
		}
		if p.State == api.PeerDead {
			all = append(all, api.Problem{
				Subject: api.AboutNode.Named(p.Name), Text: "does not answer gossip",
				Do: "check that host, the network between the nodes, and its cluster.key_file; " +
					"if it is gone for good, run `lbctl node leave --dead " + p.Name + "`",
			})
		}
	}
	if seeds := otherSeeds(s.Config.Cluster); !met && len(seeds) > 0 {
		all = append(all, api.Problem{Subject: "cluster", Text: "cannot reach any of " + strings.Join(seeds, ", "),
			Do: "check that these nodes run and each has its own node.name, the network and cluster.key_file; lbd keeps trying"})
	}
	return all
}

// otherSeeds returns the addresses in cluster.join that do not belong to this node. The list may include this node,
// because every node may have the same list.
func otherSeeds(c *config.ClusterSettings) []string {
	if c == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.Join), func(s string) bool { return s == c.Bind.String() })
}

// modeNote explains a mode other than native. A single node without VIPs has no use for XDP, so its note says what the
// kernel does instead of what is missing.
func modeNote(f Fastpath, needsXDP bool) string {
	switch {
	case f.Reason == "":
		return ""
	case !needsXDP && f.Mode == "sk_lookup":
		return "an eBPF program assigns each new connection to a worker; with a virtual IP address (VIP), " +
			"XDP would also steer packets between nodes"
	case !needsXDP && f.Unprivileged:
		return "the kernel spreads new connections over the workers; with a virtual IP address (VIP) and the privileges for eBPF, " +
			"XDP would also steer packets between nodes"
	}
	return fmt.Sprintf("fast path %s: %s", f.Mode, f.Reason)
}

// fastpathNotes truncates the list of the fast path's notes, since there may be a note for every peer and backend.
func fastpathNotes(f Fastpath) []string {
	const most = 5
	if len(f.Notes) <= most {
		return f.Notes
	}
	return append(f.Notes[:most:most], fmt.Sprintf("the fast path has %d more notes", len(f.Notes)-most))
}

// notes returns the informational lines of the status, as opposed to problems.
func (n *Node) notes(d plan.Desired, s *Snapshot) []string {
	notes := slices.Clone(d.Notes)
	needsXDP := len(d.Steering.VIPs) > 0 || n.booted.Cluster != nil || len(n.booted.Fastpath.Interfaces) > 0
	if note := modeNote(s.Fastpath, needsXDP); note != "" {
		notes = append(notes, note)
	}
	notes = slices.Concat(notes, fastpathNotes(s.Fastpath), replyNotes(n.booted, s.Fastpath))
	if s.Owner == datadir.OwnedShared && n.running.fileHasObjects {
		notes = append(notes,
			fmt.Sprintf("listeners, routes, pools and services in %s are ignored, because they are configured with lbctl", s.File))
	}
	if s.Owner == datadir.OwnedShared && errors.Is(n.sharing.Err, api.ErrNoStore) && len(s.Peers) > 1 {
		notes = append(notes, "the configuration cannot be edited yet: lbd creates its store a few seconds after most nodes are up")
	}
	if t := s.Trial; t != nil {
		notes = append(notes,
			fmt.Sprintf("generation %s is waiting for confirmation: lbd reverts to %s at %s unless you run `lbctl config confirm`",
				s.Generation, t.Back, formatTime(t.Until)))
	}
	if s.Serving {
		notes = append(notes, n.opts.Supervisor.Notes()...)
	}
	return notes
}

// Files returns the contents of the files that Config names. The caller must not change them.
func (s *Snapshot) Files() map[string][]byte { return s.running.contents }

// SnapshotOf returns a snapshot that has only a configuration and the contents of its files.
func SnapshotOf(c *config.Config, files map[string][]byte) *Snapshot {
	s := &Snapshot{Config: c}
	s.running.contents = files
	return s
}
