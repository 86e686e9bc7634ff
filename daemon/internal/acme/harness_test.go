package acme

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/acme/acmetest"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// patience bounds the wait for a condition, also on a busy machine.
const patience = 60 * time.Second

// rack has nodes behind one address, to which the CA connects.
type rack struct {
	t       *testing.T
	ca      *acmetest.CA
	config  *config.Config
	gossip  *fakeCluster
	clock   clock
	without atomic.Value // name of a node that lacks the files of the configuration
	mu      sync.Mutex   // guards the fields below
	nodes   []*testNode
	turn    int
	answer  func(http.ResponseWriter, *http.Request) bool // replaces the workers; nil: does not
	events  []terms.Event
	records string // directory
	acme    string // more settings of the section acme
}

// clock is that of all nodes.
type clock struct {
	mu     sync.Mutex
	offset time.Duration
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.offset)
}

func (c *clock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.offset += d
}

// testNode is a Manager with workers that apply its files at once.
type testNode struct {
	*Manager
	name string
	stop func()

	mu      sync.Mutex // guards the fields below
	files   map[string][]byte
	domains []stats.CertificateRequest
}

// request lets a client request a domain without a certificate.
func (n *testNode) request(domain string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.domains = append(n.domains, stats.CertificateRequest{Domain: domain})
}

func (n *testNode) collect() []stats.CertificateRequest {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := n.domains
	n.domains = nil
	return all
}

// newRack starts a CA and a configuration with a certificate for each list of names.
func newRack(t *testing.T, certificates ...string) *rack {
	t.Helper()
	return newRackWith(t, nil, certificates...)
}

// newRackWith is newRack with settings of pebble.
func newRackWith(t *testing.T, settings map[string]any, certificates ...string) *rack {
	t.Helper()
	return newRackAt(t, acmetest.Ports{More: settings}, certificates...)
}

func newRackAt(t *testing.T, ports acmetest.Ports, certificates ...string) *rack {
	t.Helper()
	r := &rack{t: t, gossip: newGossip(), records: t.TempDir()}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(r.serve)}}
	server.Start()
	t.Cleanup(server.Close)
	ports.HTTP = l.Addr().(*net.TCPAddr).Port
	r.ca = acmetest.Start(t, ports)
	r.configure(r.ca.Directory, certificates...)
	return r
}

func (r *rack) configure(directory string, certificates ...string) {
	r.t.Helper()
	text := fmt.Sprintf("acme: { directory: %q, ca: %q%s }\nlisteners:\n  web: { bind: \":80\" }\n  tls: { bind: \":443\", protocol: https, tls: { certificates: [", directory, r.ca.File, r.acme)
	for _, names := range certificates {
		text += "{ acme: [" + names + "] }, "
	}
	c, err := config.Parse([]byte(strings.TrimSuffix(text, ", ")+"] } }\n"), config.Options{})
	if err != nil {
		r.t.Fatal(err)
	}
	r.config = c
}

// start adds nodes to the cluster; "": a standalone node.
func (r *rack) start(names ...string) {
	for _, name := range names {
		r.gossip.revive(name)
	}
	for _, name := range names {
		o := Options{
			Node: name, Dir: r.records + "/" +
				name, Programs: r.records, Log: slog.New(slog.NewTextHandler(r.ca.Log, nil)), Now: r.clock.now,
			Note: func(e terms.Event) { r.mu.Lock(); defer r.mu.Unlock(); r.events = append(r.events, e) },
		}
		o.Resolvers = []string{r.ca.Resolver}
		o.Read = func(file string) ([]byte, error) {
			if r.without.Load() == name {
				file += ".missing"
			}
			return os.ReadFile(file)
		}
		if name != "" {
			o.Cluster = r.gossip.of(name)
		}
		ctx, cancel := context.WithCancel(r.t.Context())
		n := &testNode{name: name}
		o.Requests = n.collect
		n.Manager = New(o)
		var running sync.WaitGroup
		n.stop = sync.OnceFunc(func() { cancel(); running.Wait() })
		r.t.Cleanup(n.stop)
		r.mu.Lock()
		r.nodes = append(r.nodes, n)
		r.mu.Unlock()
		// The node starts last, because the CA must be able to reach it as soon as it orders a certificate.
		running.Go(func() { n.Run(ctx) })
		running.Go(func() { n.apply(ctx, r.config) })
	}
}

// apply is the part of the node package.
func (n *testNode) apply(ctx context.Context, c *config.Config) {
	for {
		files := n.Files(c)
		n.mu.Lock()
		n.files = files
		n.mu.Unlock()
		n.Applied(c, files)
		select {
		case <-ctx.Done():
			return
		case <-n.Changed():
		}
	}
}

// kill ends a node.
func (r *rack) kill(name string) {
	r.mu.Lock()
	i := slices.IndexFunc(r.nodes, func(n *testNode) bool { return n.name == name })
	n := r.nodes[i]
	r.nodes = slices.Delete(r.nodes, i, i+1)
	r.mu.Unlock()
	n.stop()
	r.gossip.kill(name)
}

// serve gives each request to the next node, as the network does.
func (r *rack) serve(w http.ResponseWriter, q *http.Request) {
	r.mu.Lock()
	instead := r.answer
	r.turn++
	nodes, turn := slices.Clone(r.nodes), r.turn
	r.mu.Unlock()
	if instead != nil && instead(w, q) || len(nodes) == 0 { // the CA may send further requests after an order has failed
		return
	}
	n := nodes[turn%len(nodes)]
	n.mu.Lock()
	defer n.mu.Unlock()
	var answers config.ACMEAnswers
	json.Unmarshal(n.files[config.ACMEFile], &answers)
	fmt.Fprint(w, strings.TrimPrefix(q.URL.Path, "/.well-known/acme-challenge/")+"."+answers.Thumbprint)
}

func (r *rack) until(what string, is func() bool) {
	r.t.Helper()
	if !poll.Until(patience, 20*time.Millisecond, is) {
		r.t.Fatalf("not within %s: %s\n%s\n%v", patience, what, r.ca.Log, r.noted(""))
	}
}

// noted returns the events of a kind.
func (r *rack) noted(kind string) (all []terms.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.events {
		if strings.HasPrefix(e.Kind, kind) {
			all = append(all, e)
		}
	}
	return all
}

// serving reports whether all nodes serve the same certificates from the CA.
func (r *rack) serving() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.config.ACMECertificates() {
		name, _ := f.Files()
		first := ""
		for _, n := range r.nodes {
			n.mu.Lock()
			text := string(n.files[name])
			n.mu.Unlock()
			if strings.Count(text, "BEGIN CERTIFICATE") < 2 || first != "" && text != first { // a self-signed one has no chain
				return false
			}
			first = text
		}
	}
	return true
}

// orders returns the number of orders that the CA has accepted. It rejects one renewal in 256 at first,
// because Pebble cannot find a certificate whose serial number begins with a set bit.
func (r *rack) orders() int { return r.ca.Log.Count("Added order ") }

// fakeCluster is a cluster in memory.
type fakeCluster struct {
	mu       sync.Mutex
	network  gossiptest.Network
	dead     map[string]bool
	secrets  [][]byte
	handlers sync.Map     // by member and topic
	sent     atomic.Int64 // bytes of calls
}

func (g *fakeCluster) kill(name string) { g.mu.Lock(); defer g.mu.Unlock(); g.dead[name] = true }

func (g *fakeCluster) revive(name string) { g.mu.Lock(); defer g.mu.Unlock(); g.dead[name] = false }

func (g *fakeCluster) use(secrets ...string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.secrets = nil
	for _, s := range secrets {
		g.secrets = append(g.secrets, []byte(strings.Repeat(s, 32)))
	}
}

type gossipOf struct {
	*fakeCluster
	gossiptest.Member
	self string
}

func (g *fakeCluster) of(name string) *gossipOf { return &gossipOf{g, g.network.Member(name), name} }

func (g *gossipOf) Peers() (all []api.Peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for name, dead := range g.dead {
		if !dead {
			all = append(all, api.Peer{Member: steering.Member{Name: name}, State: api.PeerAlive})
		}
	}
	return all
}

func (g *gossipOf) Handle(topic string, reply func([]byte) ([]byte, error)) {
	g.handlers.Store(g.self+" "+topic, reply)
}

func (g *gossipOf) Call(_ context.Context, peer, topic string, request []byte) ([]byte, error) {
	g.mu.Lock()
	dead := g.dead[peer]
	g.mu.Unlock()
	handler, ok := g.handlers.Load(peer + " " + topic)
	if dead || !ok {
		return nil, fmt.Errorf("node %s is not alive", peer)
	}
	reply, err := handler.(func([]byte) ([]byte, error))(request)
	g.sent.Add(int64(len(request) + len(reply)))
	return reply, err
}

func (g *gossipOf) Synced() bool { return true }

func (g *gossipOf) CertificateSecrets() [][]byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.secrets == nil {
		return [][]byte{[]byte(strings.Repeat("a", 32))}
	}
	return g.secrets
}
