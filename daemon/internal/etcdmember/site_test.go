package etcdmember

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

const patience = 2 * time.Minute

// The tests mostly wait for gossip and elections, so more of them run at once than there are
// CPUs. The race detector makes gossip too expensive for that.
func TestMain(m *testing.M) {
	parallel := "8"
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		parallel = "2"
	}
	_ = flag.Set("test.parallel", parallel)
	m.Run()
}

// A site has nodes with real gossip and real lbd-store processes, all on 127.0.0.1.
type site struct {
	t       *testing.T
	nodes   []*host
	keys    []cluster.Key
	written int // keys that the store has acknowledged
}

type host struct {
	*Manager // nil: lbd does not run
	site     *site
	name     string
	root     string
	address  netip.AddrPort
	gossip   *cluster.Cluster
	end      func()
	draining atomic.Bool
	isolated atomic.Bool // from gossip
}

// newSite starts the nodes a, b, c…, without a store.
func newSite(t *testing.T, size int) *site {
	t.Parallel()
	s := &site{t: t, keys: []cluster.Key{cluster.NewKey()}}
	for range size {
		s.add()
	}
	s.meet()
	return s
}

func (s *site) add() *host {
	t := s.t
	h := &host{site: s, name: string(rune('a' + len(s.nodes))), root: t.TempDir(), address: netip.MustParseAddrPort(porttest.Address(t))}
	s.nodes = append(s.nodes, h)
	t.Cleanup(func() {
		if t.Failed() {
			text, _ := os.ReadFile(logPath(h.runDir()))
			t.Logf("lbd-store of %s:\n%s", h.name, text[max(0, len(text)-3000):])
		}
		h.powerOff()
	})
	h.start()
	return h
}

// newStore returns a site whose store has its voters and one key.
func newStore(t *testing.T, size int) *site {
	s := newSite(t, size)
	if err := s.nodes[0].Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.awaitVoters("abc"[:size])
	s.write(s.nodes[0])
	return s
}

func (s *site) meet() {
	s.t.Helper()
	s.await("the nodes see each other", func() bool {
		for _, h := range s.nodes {
			if len(filter(h.gossip.Peers(), func(p api.Peer) bool { return p.State == api.PeerAlive })) < len(s.nodes) {
				return false
			}
		}
		return true
	})
}

func (h *host) dataDir() string { return filepath.Join(h.root, "data") }
func (h *host) runDir() string  { return filepath.Join(h.root, "run") }

func (h *host) start() {
	t := h.site.t
	t.Helper()
	must(t, os.MkdirAll(h.dataDir(), 0o700))
	must(t, os.MkdirAll(h.runDir(), 0o700))
	var seeds []string
	for _, o := range h.site.nodes {
		seeds = append(seeds, o.address.String())
	}
	gossip, err := cluster.Open(cluster.Options{
		Name: "test", Self: steering.Member{Name: h.name, Address: h.address.Addr()}, Bind: h.address, Join: seeds, Keys: h.site.keys,
		IdentityFile: filepath.Join(h.root, "identity.json"), Reaches: func(netip.AddrPort) bool { return !h.isolated.Load() },
	})
	must(t, err)
	log := slog.New(slog.NewTextHandler(t.Output(), nil)).With("node", h.name)
	m := Open(Options{
		Node: h.name, DataDir: h.dataDir(), RunDir: h.runDir(), BinaryDirs: []string{h.root, filepath.Dir(testenv.Binary(t, binaryName))},
		Cluster: gossip, Draining: h.draining.Load, Log: log,
		Note: func(e terms.Event) { log.Info(e.Kind, "detail", e.Detail) },
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = gossip.Run(ctx) })
	running.Go(func() { _ = m.Run(ctx) })
	h.Manager, h.gossip = m, gossip
	h.end = func() {
		cancel()
		running.Wait()
		_ = gossip.Close()
	}
}

// exit ends lbd as an upgrade or a crash does: its member keeps running.
func (h *host) exit() {
	if h.Manager != nil {
		h.end()
		h.Manager = nil
	}
}

// stop is a clean stop. On a busy machine, it may take longer than lbd would wait.
func (h *host) stop() {
	h.stopping.Store(true)
	poll.Until(patience, hurryEvery, func() bool { return h.Release(context.Background()) == nil })
	if err := h.Stop(context.Background()); err != nil {
		h.site.t.Log(err)
	}
	h.exit()
}

func (h *host) powerOff() {
	h.exit()
	poll.Until(patience, 10*time.Millisecond, func() bool { return !h.killMember() })
	must(h.site.t, os.RemoveAll(h.runDir()))
}

// pid returns the process of the member; 0: none runs.
func (h *host) pid() int {
	f, err := os.Open(lockPath(h.runDir()))
	if err != nil {
		return 0
	}
	defer f.Close()
	return holder(f)
}

func (h *host) killMember() bool {
	pid := h.pid()
	return pid > 0 && unix.Kill(pid, unix.SIGKILL) == nil
}

// state returns the state of the manager between two rounds.
func (h *host) state() (s saved) {
	must(h.site.t, h.do(context.Background(), func(context.Context) error { s = h.saved; return nil }))
	return s
}

func (h *host) currentSeats() (all []seat) {
	must(h.site.t, h.do(context.Background(), func(context.Context) error { all = h.seats(); return nil }))
	return all
}

func (h *host) mountSmallDisk() {
	t := h.site.t
	testenv.Need(t, testenv.Mounts)
	if err := unix.Mount("tmpfs", h.dataDir(), "tmpfs", 0, fmt.Sprint("size=", 2*joinSpace)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(h.dataDir(), unix.MNT_DETACH)) })
}

// fillDisk appends to a file until no byte is free.
func (h *host) fillDisk() {
	f, err := os.OpenFile(filepath.Join(h.dataDir(), "filler"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(h.site.t, err)
	defer f.Close()
	for block := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(block)
	}
}

// image copies the disk of a node that is off, and returns the function that restores it.
func (h *host) image() (restore func()) {
	t := h.site.t
	copied := t.TempDir()
	must(t, os.CopyFS(copied, os.DirFS(h.dataDir())))
	return func() {
		must(t, os.RemoveAll(h.dataDir()))
		must(t, os.CopyFS(h.dataDir(), os.DirFS(copied)))
	}
}

func (s *site) await(what string, met func() bool) {
	s.t.Helper()
	if !poll.Until(patience, 50*time.Millisecond, met) {
		for _, h := range s.nodes {
			if h.Manager != nil {
				s.t.Logf("%s: %+v", h.name, h.Status())
			}
		}
		s.t.Fatalf("timed out: %s", what)
	}
}

// awaitVoters waits until all running nodes have a quorum and these members, all of them voters.
func (s *site) awaitVoters(names string) {
	s.t.Helper()
	s.await("the voters are "+names, func() bool {
		for _, h := range s.nodes {
			if h.Manager == nil {
				continue
			}
			status, got := h.Status(), ""
			for _, b := range status.Members {
				got += b.Node
				if b.Learner {
					got += "?"
				}
			}
			if got != names || !status.Quorum || strings.Contains(names, h.name) && !h.view.Load().voter {
				return false
			}
		}
		return true
	})
}

// try repeats a request of a node until it succeeds.
func (s *site) try(h *host, request func(context.Context, *clientv3.Client) error) {
	s.t.Helper()
	s.await("a request of "+h.name+" succeeds", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		c, _, err := h.Client()
		return err == nil && request(ctx, c) == nil
	})
}

func (s *site) write(h *host) {
	s.t.Helper()
	s.try(h, func(ctx context.Context, c *clientv3.Client) error {
		_, err := c.Put(ctx, fmt.Sprint("/test/", s.written), "x")
		return err
	})
	s.written++
}

// verify checks that every running node reads all acknowledged keys.
func (s *site) verify() {
	s.t.Helper()
	for _, h := range filter(s.nodes, func(h *host) bool { return h.Manager != nil }) {
		s.try(h, func(ctx context.Context, c *clientv3.Client) error {
			got, err := c.Get(ctx, "/test/", clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err == nil && got.Count != int64(s.written) {
				s.t.Errorf("%s reads %d keys, want %d", h.name, got.Count, s.written)
			}
			return err
		})
	}
}

func (s *site) awaitIncarnation(want uint64, nodes ...*host) {
	s.t.Helper()
	for _, h := range nodes {
		s.await(fmt.Sprint(h.name, " has incarnation ", want), func() bool { _, got, _ := h.Client(); return got == want })
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
