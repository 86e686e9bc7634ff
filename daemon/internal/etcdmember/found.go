package etcdmember

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/api"
)

const (
	// claimFor is how long a node announces that it is about to create a store before it does so. It is several times
	// as long as gossip needs to reach all nodes.
	claimFor     = time.Second
	foundTimeout = 90 * time.Second
)

var errExists = errors.New("the cluster already has a store")

// Create starts the store with this node as the first voter. It fails if the cluster already has a store, or if a peer
// wins the race to create one. After such a failure, Manager.Client returns a client for that other store.
func (m *Manager) Create(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, foundTimeout)
	defer cancel()
	return m.do(ctx, func(ctx context.Context) error {
		defer m.round(ctx)
		m.learn()
		if m.saved.Store.exists() {
			return errExists
		}
		return m.claimed(ctx, identity{Incarnation: 1}, errExists, func(id identity) error {
			return m.createStore(ctx, id, "", nil)
		})
	})
}

// Recover replaces a store that has lost its quorum. This node becomes the only voter of the new store. The data comes
// from the local voter, or else from the newest backup, or else the store starts empty. The result `source` says where
// the data came from.
func (m *Manager) Recover(ctx context.Context) (source string, err error) {
	ctx, cancel := context.WithTimeout(ctx, foundTimeout)
	defer cancel()
	err = m.do(ctx, func(ctx context.Context) error {
		defer m.round(ctx)
		m.probed = time.Time{}
		m.round(ctx)
		if err := m.mayRecover(); err != nil {
			return err
		}
		successor := m.saved.Store
		successor.Recoveries++
		successor.Incarnation++
		return m.claimed(ctx, successor, errors.New("another node has recovered the store"), func(id identity) (err error) {
			source, err = m.foundSuccessor(ctx, id)
			return err
		})
	})
	return source, err
}

// ports formats the TCP ports of the local etcd member for use in messages.
func (m *Manager) ports() string {
	return fmt.Sprintf("%d and %d", int(m.address.Port())+clientOffset, int(m.address.Port())+peerOffset)
}

func (m *Manager) mayRecover() error {
	running := filter(m.saved.Roster.voters(), func(v member) bool { r := m.nodeOf(v); return r.Running && r.Lost == 0 })
	switch {
	case !m.saved.Store.exists():
		return api.ErrNoStore
	case m.noQuorum == nil:
		return errors.New("the store has a quorum, so it needs no recovery")
	case m.votersWork():
		return errors.New("most voters report a quorum, so only this node is cut off from the store: " +
			"open the TCP ports " + m.ports() + "; if they have just failed, repeat the command")
	case len(running) > 0 && !m.saved.Roster.votes(m.saved.Member):
		return fmt.Errorf("this node has no copy of the store: run the command on %s, which has one", running[0].Node)
	}
	return nil
}

func (m *Manager) foundSuccessor(ctx context.Context, id identity) (source string, err error) {
	if m.saved.Roster.votes(m.saved.Member) {
		err := m.createStore(ctx, id, m.dir(m.saved.Store.name()), nil)
		if err == nil || ctx.Err() != nil {
			return "the data of this node's voter", err
		}
		m.opts.Log.Warn("the data of the local voter is unusable", "err", err)
	}
	for _, path := range slices.Backward(m.backups()) {
		entries, err := readBackup(path)
		if err == nil {
			return "the backup " + path, m.createStore(ctx, id, "", entries)
		}
		m.opts.Log.Warn("a backup of the store is unusable", "err", err)
	}
	return "the configuration that the nodes run", m.createStore(ctx, id, "", nil)
}

// claimed keeps two nodes from creating a store at the same time. It announces this node's intention by gossip, and
// waits for competing claims. If this node wins, claimed calls found() to create the store. If another node wins, it
// returns the error passed in `lost`.
//
// During a partition, each side may still create a store. Manager.choose later selects one of them.
func (m *Manager) claimed(ctx context.Context, id identity, lost error, found func(identity) error) error {
	m.notBefore = (time.Time{})
	if m.unfit() != nil {
		return m.unfit()
	}
	id.ID = time.Now().UnixNano()
	if id.Recoveries == 0 {
		id.Origin, id.Since = id.ID, id.ID
	}
	m.claim = id
	defer func() { m.claim = identity{} }()
	m.publish()
	for old, since := m.saved.Store.ID, time.Now(); ; {
		m.learn()
		if m.saved.Store.ID != old {
			return lost
		}
		rival := false
		for _, p := range m.peers {
			rival = rival || p.alive && p.Claim.exists() && precedence(p.Claim, id) > 0
		}
		if !m.opts.Cluster.Synced() {
			since = time.Now()
		} else if !rival && time.Since(since) >= claimFor {
			return found(id)
		}
		if err := sleep(ctx, hurryEvery); err != nil {
			return fmt.Errorf("wait for the other nodes: %w", err)
		}
	}
}

// createStore creates a store and switches this node to it. The initial data is copied from the etcd data directory
// `from`. If `from` is "", the data comes from `entries`. The node switches only once the new store is complete, so a
// failure or a crash changes nothing.
func (m *Manager) createStore(ctx context.Context, id identity, from string, entries []entry) (err error) {
	m.stopProcess()
	dir, mode := m.dir(id.name()), "create"
	defer func() {
		if err != nil {
			m.stopProcess()
			err = errors.Join(fmt.Errorf("start the store: %w", err), removeAll(dir))
		}
	}()
	if err = emptyDir(dir); err == nil && from != "" {
		mode, err = "recover", copyAll(dir, from)
	}
	if err != nil {
		return err
	}
	r, err := m.bootstrap(ctx, id, mode, entries)
	if err != nil {
		return err
	}
	old := m.saved
	m.saved = saved{Store: id, Roster: r, Member: r.Members[0].ID}
	if err := m.save(); err != nil {
		m.saved = old
		return err
	}
	m.local = local{process: m.process, digest: m.digest, worked: time.Now()}
	m.retire(old.Store)
	m.note("store.created", "store number %d of this cluster", id.Incarnation)
	return nil
}

// bootstrap starts the first member of a store, and writes the entries to the store.
func (m *Manager) bootstrap(ctx context.Context, id identity, mode string, entries []entry) (roster, error) {
	credentials, err := newCredentials(id, m.opts.Cluster.StoreSecrets())
	if err != nil {
		return roster{}, err
	}
	if err := m.startProcess(credentials, "-mode", mode); err != nil {
		return roster{}, err
	}
	c, err := credentials.dial(clientURL(m.address))
	if err != nil {
		return roster{}, err
	}
	defer func() { _ = c.Close() }()
	for {
		r, err := m.fill(ctx, c, entries)
		switch {
		case err == nil && len(r.Members) == 1:
			return r, nil
		case m.process.gone():
			return r, fmt.Errorf("%s exited: %s", binaryName, lastWords(m.opts.RunDir))
		case sleep(ctx, hurryEvery) != nil:
			return r, errors.Join(err, ctx.Err())
		}
	}
}

// fill writes the entries and the first roster. It is safe to repeat.
func (m *Manager) fill(ctx context.Context, c *clientv3.Client, entries []entry) (roster, error) {
	first, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := c.Delete(first, rosterKey); err != nil {
		return roster{}, err
	}
	for _, e := range entries {
		if _, err := c.Put(ctx, string(e.Key), string(e.Value)); err != nil {
			return roster{}, err
		}
	}
	return m.writeRoster(ctx, c, roster{})
}
