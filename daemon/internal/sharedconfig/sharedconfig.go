// Package sharedconfig lets operators edit one configuration for the whole cluster, on any node, without losing a
// concurrent edit. The package keeps this shared configuration of listeners, routes, pools and services in etcd.
//
// An edit reads the newest revision linearizably, and commits the next revision only if no other edit came first. So
// the revisions form one sequence, and each revision contains all earlier edits. Every node watches the newest
// revision, applies it, and reports the result in the store. No client request depends on this package.
//
// All methods of Replica may be called concurrently. Start at Replica.Edit, then read Replica.Run; keys.go has the
// layout of the store.
package sharedconfig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// Store is the etcd cluster that orders the edits.
type Store interface {
	// Client returns an etcd client and the store's incarnation, without waiting for a quorum. It returns
	// api.ErrNoStore if no node has a store. The caller must not close the client, and must fetch it again after each
	// signal from Changed().
	Client() (c *clientv3.Client, incarnation uint64, err error)
	// Create starts the store, with this node as the first voter. Create fails if a peer has a store.
	Create(ctx context.Context) error
	// Changed returns a channel that is signalled when the etcd client is replaced, or the quorum is lost or regained.
	// Only the Replica may read from the channel.
	Changed() <-chan struct{}
	Status() api.StoreStatus // does not block
}

// Entry describes a revision in the history.
type Entry struct {
	state.Revision
	Time    time.Time `json:"time"` // by the author's clock; displayed, never compared
	By      string    `json:"by"`
	Action  string    `json:"action"`
	Reason  string    `json:"reason,omitempty"`
	Bytes   int       `json:"bytes"`
	Sum     string    `json:"sum"`               // digest of the compressed text
	Files   string    `json:"files,omitempty"`   // ID of the revision's sharedfiles.Set; empty if there are no files
	Offered bool      `json:"offered,omitempty"` // copied from a node's disk, rather than created by an edit
	// Edited is set if the revision is an update (see Request.Updates). It names the last revision that was none.
	Edited state.Generation `json:"edited,omitzero"`
	// AfterUpdate is set if this or an earlier revision is an update, so that revision numbers do not count the edits.
	AfterUpdate bool `json:"after_update,omitempty"`
}

// Document is a revision with its text.
type Document struct {
	Entry
	Text []byte
	// Registered is set for the newest revision. It is the list that the store had at the same moment.
	Registered registered.List
}

// Exists reports whether d is a real revision. No revision exists until a node's configuration is first adopted as the
// shared one.
func (d Document) Exists() bool { return !d.Generation.IsZero() }

// Local is the configuration that this node runs.
type Local struct {
	Revision state.Revision // zero if the node runs its own file rather than the shared configuration
	Text     []byte
	Files    *sharedfiles.Set
	Trial    bool // Text is an unconfirmed change on top of Revision
	// Independent is set if the node runs listeners, routes, pools or services from its own file. Such a node switches
	// to the shared configuration only after a new `lbctl config adopt`. An adoption counts as new if its revision
	// number is above Released.
	Independent bool
	Released    uint64
	Registered  registered.List // a node follows the store's list even if it is independent
}

// Follows reports whether the node should apply r, rather than keep the objects in its own file.
func (l Local) Follows(r state.Revision) bool { return !l.Independent || r.Adoption > l.Released }

// ContinuesIn reports whether d is the node's own revision, or a later revision that the node would apply.
func (l Local) ContinuesIn(d Document) bool {
	return d.Exists() && l.Follows(d.Revision) && !d.Unrelated(l.Revision) && d.Compare(l.Revision) >= 0
}

// Needs reports whether the node should switch to d. Two different revisions can have the same number if the store was
// restored from a backup. The store's revision then wins.
func (l Local) Needs(d Document) bool {
	if !l.ContinuesIn(d) {
		return false
	}
	return d.Revision != l.Revision || !l.Trial && (!bytes.Equal(d.Text, l.Text) || d.Files != "" && d.Files != l.Files.ID())
}

// Peer is another node of the cluster, according to gossip.
type Peer struct {
	Name           string
	Alive          bool
	Starting       bool           // the peer has not published the fields below yet
	Holds          bool           // the peer runs a shared configuration rather than its own file
	UsesOtherStore bool           // the peer's store is external and this node's is embedded, or vice versa
	Runs           state.Revision // the peer's current revision; gossiped only while the peer is cut off from the store
}

// Options connect a Replica to its node.
type Options struct {
	Cluster, Node string
	Store         Store
	Seeds         int                                   // number of other nodes in cluster.join
	Local         func() Local                          // does not block
	Peers         func() []Peer                         // excludes nodes that have left; does not block
	Apply         func(context.Context, Document) error // switches the node to a revision, if the node still needs that revision
	Changed       func()                                // called after State changes; does not block
	Secrets       func() [][]byte                       // keys that protect the files; several during a cluster key rotation
	Log           *slog.Logger

	Register func(context.Context, registered.List) error // like Apply, for the registered backends alone
}

// State is the result of the last comparison of this node with the store.
type State struct {
	Compared bool       // false until the first comparison has ended
	Err      error      // why the store cannot be read; api.ErrNoStore if there is none
	Drift    *api.Drift // set if this node cannot apply the newest revision

	Unregistered string // why this node cannot apply the newest registered backends, or ""
}

// Replica edits and follows the shared configuration for one node.
type Replica struct {
	opts      Options
	keys      keys
	began     time.Time
	wake      chan struct{}
	editing   chan struct{}             // semaphore held during an edit on this node
	waiting   atomic.Int32              // number of edits waiting for the semaphore above
	failing   atomic.Bool               // reads have failed for longer than an election
	removed   atomic.Bool               // see Remove
	reached   atomic.Pointer[time.Time] // when the last linearizable read succeeded
	newest    atomic.Pointer[Document]  // caches the last revision read or written, so that its text is fetched once
	rewrapped atomic.Pointer[time.Time] // when tendFileKeys last succeeded; nil if it is due

	lastRegistered atomic.Pointer[registeredValue] // caches the last list that was read, so that it is decoded once

	mu      sync.Mutex // guards the two below
	state   State
	session *session // the latest session, or nil
}

// New returns a Replica. Call Run to make it follow the store.
func New(o Options) *Replica {
	return &Replica{opts: o, keys: keys("/cirque/" + o.Cluster + "/"), began: time.Now(),
		wake: make(chan struct{}, 1), editing: make(chan struct{}, 1)}
}

// State returns the result of the last comparison with the store.
func (r *Replica) State() State {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state
}

// Alone reports whether the node is a cluster of one that has never had a store. Such a node needs no store to put its
// edits in order. Replica.Run creates the store when a second node joins.
func (r *Replica) Alone() bool {
	return r.opts.Seeds == 0 && len(r.opts.Peers()) == 0 && !r.hasStore() && r.opts.Local().Revision.Generation.IsZero()
}

// Status returns the state of the store. For an external store, the Replica fills in the quorum, because only the
// Replica sends requests to that store.
func (r *Replica) Status() api.StoreStatus {
	status := r.opts.Store.Status()
	if s := r.State(); status.External {
		status.Quorum = s.Compared && s.Err == nil
		if s.Err != nil {
			status.Error = s.Err.Error()
		}
	} else if at := r.reached.Load(); at != nil && !status.Probed.IsZero() && at.After(status.Probed) {
		// Report a quorum, because a read has succeeded since the last quorum probe. A failing probe takes seconds, so
		// its result may be stale.
		status.Quorum, status.Lost, status.Error = true, false, ""
	}
	return status
}

// Errors that leave the shared configuration unchanged.
var (
	ErrNoQuorum = errors.New("this node reaches no quorum of the store")
	ErrMinority = errors.New("this node does not see most nodes of the cluster, which may have a store already")
	ErrJoining  = errors.New("this node has not received the configuration of its cluster yet")
	ErrRejected = errors.New("the store rejects the change")
	ErrBusy     = errors.New("the configuration cannot be edited now")
	ErrReused   = errors.New("the request ID belongs to another command")
	ErrNotKept  = errors.New("the history no longer has the content of this revision")

	ErrUnrelated = errors.New("the node has the configuration of another cluster; " +
		"save it with `lbctl config show`, then run `lbctl config release --discard` and `lbctl config adopt` on that node " +
		"to use the store's configuration")
)

// UnknownError reports that the store did not respond to a commit, which may still take effect.
type UnknownError struct {
	Request string // the request ID; repeating the edit with this ID is safe
	Err     error
}

func (e *UnknownError) Error() string {
	return fmt.Sprintf("the store did not confirm the change, so it may or may not take effect: %v", e.Err)
}

// LockedError reports that a change waits for confirmation on another node.
type LockedError struct {
	Node  string    `json:"node"`
	By    string    `json:"by"`
	Until time.Time `json:"until"`
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("a change by %s is waiting for confirmation on %s until %s, and blocks other changes",
		e.By, e.Node, e.Until.UTC().Format(time.RFC3339))
}

// sleep waits for d, or returns ctx's error if ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
