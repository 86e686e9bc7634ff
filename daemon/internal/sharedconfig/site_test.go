package sharedconfig

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// tester is a testing.T or a rapid.T.
type tester interface {
	Helper()
	Fatalf(string, ...any)
	Cleanup(func())
}

// site is a cluster with its own keys in a real etcd. Its documents are lists of words.
type site struct {
	t           tester
	name        string
	admin       *clientv3.Client
	incarnation atomic.Uint64
	nodes       []*member
}

// member is a node whose workers accept every text, unless refuses is set.
type member struct {
	*Replica
	site     *site
	client   *clientv3.Client
	stop     func()
	dead     atomic.Bool
	unaware  atomic.Bool // it does not know about the store
	apart    atomic.Bool // it uses another store
	refuses  atomic.Bool
	lost     atomic.Bool  // the quorum, according to the status
	requests atomic.Int64 // to the store
	// fault, if set, replaces the next transaction that commits; send executes that transaction.
	fault atomic.Pointer[func(send func() error) error]

	mu    sync.Mutex // guards local
	local Local
}

func newSite(t tester, url string, nodes int) *site {
	s := &site{t: t, name: rand.Text(), admin: dial(t, url)}
	s.incarnation.Store(1)
	for i := range nodes {
		m := &member{site: s, stop: func() {}}
		m.client = dial(t, url, grpc.WithChainUnaryInterceptor(m.intercept))
		m.Replica = New(Options{Cluster: s.name, Node: fmt.Sprint("n", i+1), Store: m, Local: m.runs, Peers: m.peers, Apply: m.apply,
			Register: m.applyRegistered, Changed: func() {}, Log: slog.New(slog.DiscardHandler)})
		s.nodes = append(s.nodes, m)
		t.Cleanup(func() { m.stop() })
	}
	return s
}

func dial(t tester, url string, options ...grpc.DialOption) *clientv3.Client {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop(), DialOptions: options})
	if err != nil {
		t.Fatalf("%v", err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (m *member) intercept(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, o ...grpc.CallOption) error {
	m.requests.Add(1)
	if txn, ok := req.(*etcdserverpb.TxnRequest); ok && len(txn.Compare) > 0 && m.commits(txn) {
		if fault := m.fault.Swap(nil); fault != nil {
			return (*fault)(func() error { return invoke(context.Background(), method, req, reply, cc, o...) })
		}
	}
	return invoke(ctx, method, req, reply, cc, o...)
}

// commits reports whether a transaction writes the head or the registered backends.
func (m *member) commits(txn *etcdserverpb.TxnRequest) bool {
	return len(txn.Success) > 1 || string(txn.Success[0].GetRequestPut().GetKey()) == m.keys.registered()
}

func (m *member) Client() (*clientv3.Client, uint64, error) {
	if m.unaware.Load() {
		return nil, 0, api.ErrNoStore
	}
	return m.client, m.site.incarnation.Load(), nil
}
func (m *member) Create(context.Context) error { return nil }
func (m *member) Changed() <-chan struct{}     { return nil }
func (m *member) Status() api.StoreStatus {
	return api.StoreStatus{Quorum: !m.lost.Load(), Lost: m.lost.Load(), Probed: m.began}
}

func (m *member) runs() Local {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.local
}

func (m *member) set(change func(*Local)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(&m.local)
	m.Wake()
}

func (m *member) apply(_ context.Context, d Document) error {
	if m.refuses.Load() {
		return fmt.Errorf("no room")
	}
	m.set(func(l *Local) {
		if l.Needs(d) {
			*l = Local{Revision: d.Revision, Text: d.Text, Registered: l.Registered}
		}
	})
	return nil
}

func (m *member) peers() (all []Peer) {
	for _, p := range m.site.nodes {
		if p != m {
			all = append(all,
				Peer{Name: p.opts.Node, Alive: !p.dead.Load(), Holds: !p.runs().Revision.IsZero(), UsesOtherStore: p.apart.Load()})
			if s := p.State(); !s.Compared || s.Err != nil {
				all[len(all)-1].Runs = p.runs().Revision
			}
		}
	}
	return all
}

func (m *member) start() {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { m.Run(ctx) })
	m.dead.Store(false)
	m.stop = func() { cancel(); running.Wait(); m.dead.Store(true) }
}

func (s *site) start() *site {
	for _, m := range s.nodes {
		m.start()
	}
	return s
}

// add appends a word to the shared configuration, with the word as the ID of the request.
func (m *member) add(word string) (Result, error) {
	ctx := context.Background()
	return m.Edit(ctx, Request{ID: word, Command: word, Action: "add " + word, By: "ann"}, func(a *Attempt) error {
		return a.Commit(ctx, fmt.Appendf(nil, "%s %s", a.Head.Text, word))
	})
}

func (m *member) mustAdd(word string) Result {
	m.site.t.Helper()
	done, err := m.add(word)
	if err != nil || !done.Committed {
		m.site.t.Fatalf("add %s on %s: %+v, %v", word, m.opts.Node, done, err)
	}
	return done
}

// wipe removes all keys, as a recovery without the data of a voter does.
func (s *site) wipe() {
	if _, err := s.admin.Delete(context.Background(), string(s.nodes[0].keys), clientv3.WithPrefix()); err != nil {
		s.t.Fatalf("%v", err)
	}
	s.incarnation.Add(1)
}

func (s *site) until(what string, met func() bool) {
	s.t.Helper()
	if !poll.Until(time.Minute, 2*time.Millisecond, met) {
		s.t.Fatalf("timed out before %s", what)
	}
}

// agree waits until all live nodes run these words.
func (s *site) agree(words ...string) {
	s.t.Helper()
	for _, m := range s.nodes {
		want := strings.Join(words, " ")
		s.until(m.opts.Node+" runs "+want, func() bool { return m.dead.Load() || strings.TrimSpace(string(m.runs().Text)) == want })
	}
}
