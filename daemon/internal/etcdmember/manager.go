// Package etcdmember runs etcd, so that operators need not. Edits of the shared configuration need a store with a
// quorum. The store's members must be chosen, started, and replaced when hosts fail. Each member is an lbd-store
// process on one of the nodes.
//
// Each node has a Manager. The Manager learns by gossip which store exists (records.go), and runs the node's member of
// that store, if any (member.go). The Manager on the leader's node makes membership changes (lead.go), and a pure
// function decides which change comes next (voters.go). departure.go decides when a node may stop, found.go creates a
// store, and upkeep.go handles compaction and backups.
//
// All methods may be called concurrently, and only Create, Recover and Release wait for the store. Start at
// Manager.round.
//
// Package daemon runs the Manager, and passes it to package sharedconfig as its store.
package etcdmember

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/terms"
)

// Intervals and time limits.
const (
	restEvery    = time.Second            // pause between rounds
	hurryEvery   = 100 * time.Millisecond // pause between rounds during a membership change
	probeTimeout = 2 * time.Second
	// clientProbeEvery is how often a node that runs no etcd member probes the store. Such nodes probe less often,
	// because a site can have hundreds of them.
	clientProbeEvery = 5 * time.Second
)

// Cluster is the node's gossip layer.
type Cluster interface {
	Address() netip.AddrPort
	Synced() bool
	Peers() []api.Peer
	gossip.Transport
	StoreSecrets() [][]byte
}

// Options configures a Manager. All fields are required.
type Options struct {
	ClusterName, Node string
	DataDir, RunDir   string
	BinaryDirs        []string // searched for lbd-store before PATH
	Cluster           Cluster
	Draining          func() bool // reports whether the node is draining for maintenance
	Note              func(terms.Event)
	Log               *slog.Logger
}

// Manager connects a node to the embedded store, and runs the node's member.
type Manager struct {
	opts     Options
	address  netip.AddrPort // this node's gossip address
	opened   time.Time
	changed  chan struct{}
	requests chan func(context.Context) // functions for Run to execute
	ended    chan struct{}              // closed when Run returns
	stopping atomic.Bool
	view     atomic.Pointer[view] // written by Run

	// Owned by Run.
	saved    saved
	saveErr  error // the error from the last save, or nil
	claim    identity
	stopped  bool // Stop was called, so no member may start again
	returned bool // the store has no departure that this node has announced
	peers    map[string]peer
	received gossip.Cache[record]
	failures map[string]string // the last error logged for each operation
	connection
	local

	// complete is the last time that missingVoters found no shortage of voters.
	complete      time.Time
	runningVoters int
	// started is the last time that a voter came up or the etcd clients were created. See view.lostQuorum.
	started time.Time

	// lastWorked is the time from which each member's downtime is counted. It is reset while the member serves as a
	// voter, and when the member is added or promoted.
	lastWorked map[member]time.Time
	barred     map[string]time.Time // by node name: the earliest time to add that node again
}

// connection holds the etcd clients, and the result of the last probe.
type connection struct {
	secrets     [][]byte
	credentials credentials
	shared      *clientv3.Client // connects to the voters
	own         *clientv3.Client // connects to the local member; nil if there is none

	hadQuorum       time.Time // when a probe last succeeded
	probing, probed time.Time // when the last probe started and ended
	noQuorum        error     // nil if the last probe succeeded
	serving, leader bool      // the local member's state
	leaderID        uint64    // the leader's member ID, according to the local voter
}

// A view is an immutable snapshot of the Manager's state, for other goroutines to read.
type view struct {
	shared, own     *clientv3.Client
	member          bool  // this node has a member, which need not be running
	voter           bool  // the local member is a voter and reaches a quorum
	err             error // why there is no client in view.shared
	status          api.StoreStatus
	opened, started time.Time // see Manager
}

var errNotProbed = errors.New("no voter has responded yet")

// Open reads the saved state. Client is usable as soon as Open returns, and Run does the rest.
func Open(o Options) *Manager {
	m := &Manager{
		opts: o, address: o.Cluster.Address(), opened: time.Now(), changed: make(chan struct{}, 1),
		requests: make(chan func(context.Context)), ended: make(chan struct{}),
		failures: map[string]string{}, barred: map[string]time.Time{},
	}
	if warning := (datadir.Dir{Path: o.DataDir}).Load(savedFile, &m.saved); warning != "" {
		o.Log.Warn(warning)
		m.saved = saved{}
	}
	m.noteMove()
	m.noQuorum = errNotProbed
	m.connect()
	m.publishView()
	return m
}

// Client returns a client for the store, without waiting for a quorum. It also returns the incarnation, a number that
// changes when the store is replaced. The caller must not close the client, and should call Client again when Changed
// signals. The error is api.ErrNoStore if the node knows of no store.
func (m *Manager) Client() (c *clientv3.Client, incarnation uint64, err error) {
	v := m.view.Load()
	return v.shared, v.status.Incarnation, v.err
}

// Changed returns a channel that is signalled when the store gains or loses its quorum, and when Manager.Client would
// return a different result.
func (m *Manager) Changed() <-chan struct{} { return m.changed }

// Status returns the result of the last round. The incarnation in the result is 0 if there is no store.
func (m *Manager) Status() api.StoreStatus {
	v := m.view.Load()
	s := v.status
	if !s.Quorum && len(s.Members) > 0 {
		s.Lost = v.lostQuorum(m.opts.Cluster.Peers(), time.Now())
	}
	return s
}

// lostQuorum reports whether a store that has no quorum is likely to stay that way. That is so in either of two cases:
//   - According to gossip, at most half of the voters are alive.
//   - The voters have had enough time to elect a leader: the last one came up more than deferFor ago.
//
// The caller passes in the current peers, because v may be out of date: without a quorum, a round takes seconds.
func (v *view) lostQuorum(peers []api.Peer, now time.Time) bool {
	margin, started := 0, v.started
	for _, b := range filter(v.status.Members, func(b api.StoreMember) bool { return !b.Learner }) {
		i := slices.IndexFunc(peers, func(p api.Peer) bool { return p.Name == b.Node && p.State == api.PeerAlive })
		if i < 0 {
			margin--
			continue
		}
		margin++
		if peers[i].Since.After(started) {
			started = peers[i].Since
		}
	}
	if now.Sub(v.opened) < listenFor { // too early to tell: gossip may not have found the peers yet
		return false
	}
	return margin <= 0 || now.Sub(started) > deferFor
}

// Run takes part in the store until ctx ends. The local member keeps running for the next lbd,
// unless Stop was called.
func (m *Manager) Run(ctx context.Context) error {
	var upkeep sync.WaitGroup
	upkeep.Go(func() { m.runUpkeep(ctx) })
	defer close(m.ended)
	defer m.close()
	defer upkeep.Wait()
	for {
		pause := restEvery
		if m.round(ctx) {
			pause = hurryEvery
		}
		var exited <-chan struct{}
		if m.process != nil {
			exited = m.process.life.Done()
		}
		select {
		case <-ctx.Done():
			return nil
		case request := <-m.requests:
			request(ctx)
		case <-exited:
		case <-time.After(pause):
		}
	}
}

// round runs one pass of the reconciliation loop, and reports whether a change is in progress.
func (m *Manager) round(ctx context.Context) (hurry bool) {
	m.learn()
	m.connect()
	m.tend()
	m.publish()
	m.publishView()
	if m.shared == nil {
		return false
	}
	m.probe(ctx)
	if m.noQuorum == nil {
		m.hadQuorum = m.probed
	}
	m.join()
	m.withdrawDeparture(ctx)
	m.publish()
	hurry = m.lead(ctx)
	m.connect()
	m.publishView()
	return hurry || m.process != nil && !m.serving && time.Since(m.process.since) < 10*time.Second
}

// learn adopts the store and the newest roster that gossip reports.
func (m *Manager) learn() {
	m.receive()
	known := m.saved.Store
	for _, p := range m.peers {
		known = m.choose(known, p.Store)
	}
	if old := m.saved.Store; known != old {
		if known.ID != old.ID {
			m.stopProcess()
			m.saved, m.local = saved{}, local{}
			m.retire(old)
		}
		if old.exists() && known.Origin != old.Origin {
			m.retireBackups()
		}
		m.saved.Store = known
		m.note("store.found", "store number %d of this cluster", known.Incarnation)
		_ = m.save() // retried below
	}
	var newest roster
	for _, p := range m.peers {
		if p.Store.ID == known.ID && p.Roster.Version > newest.Version {
			newest = p.Roster
		}
	}
	m.accept(newest)
	if m.saveErr != nil || known.exists() && !slices.Equal(m.saved.Keys, m.fingerprints()) {
		m.report("save the state of the store", m.save())
	}
}

// connect updates the clients after a change of the store, the cluster keys or the voters.
func (m *Manager) connect() {
	if !m.saved.Store.exists() {
		return
	}
	var err error
	secrets, endpoints := m.opts.Cluster.StoreSecrets(), m.endpoints()
	if m.credentials.name != m.saved.Store.name() || !reflect.DeepEqual(secrets, m.secrets) {
		// publishView will close the old clients.
		m.connection = connection{secrets: secrets, noQuorum: errNotProbed}
		m.credentials, err = newCredentials(m.saved.Store, secrets)
	}
	switch {
	case err != nil, len(endpoints) == 0:
	case m.shared == nil:
		m.shared, err = m.credentials.dial(endpoints...)
	case !slices.Equal(endpoints, m.shared.Endpoints()):
		m.shared.SetEndpoints(endpoints...)
	}
	if m.process == nil {
		m.own = nil
	} else if m.own == nil && err == nil {
		m.own, err = m.credentials.dial(clientURL(m.address))
	}
	m.report("create a client of the store", err)
}

// endpoints returns the URLs for the shared client. The first choice is the local voter, if that voter is working. The
// second choice is the other working voters, and the last resort is all voters.
func (m *Manager) endpoints() []string {
	if m.serving {
		return []string{clientURL(m.address)}
	}
	var working, all []string
	for _, v := range m.saved.Roster.voters() {
		r := m.nodeOf(v)
		all = append(all, clientURL(cmp.Or(r.Address, v.Address)))
		if r.Serving && v.Node != m.opts.Node {
			working = append(working, clientURL(r.Address))
		}
	}
	if working == nil {
		return all
	}
	return working
}

// probe reads the roster linearizably, through the local voter if possible.
func (m *Manager) probe(ctx context.Context) {
	m.serving, m.leader, m.probing = false, false, time.Now()
	if m.own != nil && m.saved.Roster.votes(m.saved.Member) {
		m.noQuorum = m.probeOwn(ctx)
		if m.noQuorum == nil {
			m.serving, m.probed = true, time.Now()
			return
		}
		m.connect()
	}
	_, invited := m.invitation()
	if m.saved.Member == 0 && !invited && m.noQuorum == nil && time.Since(m.probed) < clientProbeEvery && m.votersWork() {
		return
	}
	r, err := readRoster(ctx, m.shared)
	m.noQuorum, m.probed = err, time.Now()
	m.accept(r)
}

func (m *Manager) probeOwn(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.process.life, cancel)()
	r, err := readRoster(ctx, m.own)
	if err != nil {
		return err
	}
	s, err := statusOf(ctx, m.own)
	if err != nil {
		return err
	}
	m.leader, m.leaderID = s.Leader == s.Header.MemberId, s.Leader
	m.accept(r)
	if m.process == nil {
		m.leader = false
		return errNotProbed
	}
	return nil
}

// votersWork reports whether, according to gossip, a majority of the voters is working.
func (m *Manager) votersWork() bool {
	voters := m.saved.Roster.voters()
	return len(filter(voters, func(v member) bool { return m.nodeOf(v).Serving })) > len(voters)/2
}

// publishView publishes a new view for other goroutines, and closes any clients that are no longer used.
func (m *Manager) publishView() {
	v := &view{
		shared: m.shared, own: m.own, member: m.saved.Member != 0, voter: m.serving && m.own != nil,
		status: m.status(), opened: m.opened,
	}
	running, _ := v.status.Voters()
	if running > m.runningVoters || m.noQuorum == errNotProbed {
		m.started = time.Now()
	}
	m.runningVoters, v.started = running, m.started
	if !m.saved.Store.exists() {
		v.err = api.ErrNoStore
	} else if m.shared == nil {
		v.err = errors.New("the cluster has a store, but none of its voters is known: start them, or run `lbctl cluster recover`")
	}
	old := m.view.Swap(v)
	if old == nil {
		return
	}
	if old.shared != v.shared || old.status.Incarnation != v.status.Incarnation || old.status.Quorum != v.status.Quorum {
		select {
		case m.changed <- struct{}{}:
		default:
		}
	}
	for _, c := range []*clientv3.Client{old.shared, old.own} {
		if c != nil && c != v.shared && c != v.own {
			_ = c.Close() // the only possible error is that the client's context has ended
		}
	}
}

func (m *Manager) status() api.StoreStatus {
	if !m.saved.Store.exists() {
		return api.StoreStatus{}
	}
	s := api.StoreStatus{Incarnation: m.saved.Store.Incarnation, Quorum: m.noQuorum == nil, Probed: m.probing, Ports: m.ports()}
	if m.noQuorum != nil {
		s.Error = m.noQuorum.Error()
	}
	s.Missing = m.missingVoters()
	if err := m.localFault(); err != nil {
		s.Local = err.Error()
	}
	for _, b := range m.saved.Roster.Members {
		r := m.nodeOf(b)
		s.Members = append(s.Members, api.StoreMember{Node: b.Node, Learner: b.Learner, Leader: r.Leader && s.Quorum, Alive: r.Running})
	}
	return s
}

// missingVoters returns how many more voters the store should have. A shortage counts only once it has lasted for
// replaceAfter, which gives a learner time to catch up. While the store has no quorum, the result is 0.
func (m *Manager) missingVoters() int {
	nodes := 0
	for _, p := range m.peers {
		if p.alive && !p.Leaving {
			nodes++
		}
	}
	missing := min(nodes, 3) - len(m.saved.Roster.voters())
	if missing <= 0 || m.noQuorum != nil {
		m.complete = time.Now()
	}
	if time.Since(m.complete) < replaceAfter {
		return 0
	}
	return missing
}

func (m *Manager) close() {
	if m.stopping.Load() {
		m.stopProcess()
	} else if m.process != nil {
		m.process.release()
	}
	for _, c := range []*clientv3.Client{m.shared, m.own} {
		if c != nil {
			_ = c.Close() // the only possible error is that the client's context has ended
		}
	}
}

// do executes f on Run's goroutine. The context passed to f ends when either ctx or Run's context ends.
func (m *Manager) do(ctx context.Context, f func(context.Context) error) error {
	done := make(chan error, 1)
	request := func(running context.Context) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(running, cancel)()
		done <- f(ctx)
	}
	select {
	case m.requests <- request:
		return <-done
	case <-m.ended:
		return errors.New("lbd is stopping")
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (m *Manager) note(kind, format string, args ...any) {
	m.opts.Note(terms.Event{Time: time.Now(), Kind: kind, Subject: m.opts.Node, Detail: fmt.Sprintf(format, args...)})
}

// report logs the error from an operation that is repeated every round, but only when the error changes.
func (m *Manager) report(operation string, err error) {
	if err == nil {
		delete(m.failures, operation)
	} else if m.failures[operation] != err.Error() {
		m.failures[operation] = err.Error()
		m.opts.Log.Warn(operation, "err", err)
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
