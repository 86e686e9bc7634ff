package proxy

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/clusterlimit"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/static"
	"github.com/cirque-lb/lb/internal/stats"
)

// Snapshot is a configuration that Prepare has built. It never changes.
type Snapshot = engine.Snapshot

// Options configures New.
type Options struct {
	Threads int                      // number of event loops; default 1
	Filters map[string]stock.Builder // by their name in the configuration, such as filter.All
	Access  *os.File                 // access log; nil if none is written
	Log     *slog.Logger             // nil if nothing is logged
	Flight  []byte                   // memory of the flight recorder, RecorderSize bytes, or nil
	// Cache is the memory of the HTTP cache, from CacheMemory. Other processes may share it.
	// Nil: the proxy creates its own when a route needs it.
	Cache *os.File
	// Disks extend this memory. They are from CacheDisks, and the same in all processes.
	Disks []CacheDisk
	// Limits is the memory for limits, from LimitsMemory. Other processes may share it. Nil: the
	// limits apply to this proxy alone.
	Limits *os.File
	// Span receives each sampled span as a JSON object of OTLP, which is valid during the call. It
	// runs on the loops and must not block. Nil: traces are only propagated.
	Span func([]byte)
	// Start runs in Prepare until a configuration is committed, before the Start functions of the filters. It may be nil.
	Start func(context.Context) error
	// Spoil overwrites the memory of each request at its end. Tests find filters that
	// keep it without a copy that way.
	Spoil bool
}

// Proxy accepts client connections and proxies their requests. Create it with New, load a configuration with Prepare
// and Commit, add listening sockets with Accept, and call Run. Its methods may be called concurrently.
type Proxy struct {
	engine  *engine.Engine
	builder engine.SnapshotBuilder
	server  *server.Server
	peers   *peers.Channel
	limiter *clusterlimit.Limiter
	cache   *cache.Cache
	filters *backgroundRunner

	startProgram func(context.Context) error

	mu      sync.Mutex          // orders Commit, SetState and Reserve, and guards the fields below
	sharing *state.CacheSharing // of the last state
	banned  []netip.Prefix      // the same
}

// New returns a proxy without a configuration. It fails if the kernel has no resources for an event loop.
func New(o Options) (*Proxy, error) {
	en, err := engine.New(engine.Options{
		Threads: o.Threads, Access: o.Access, Log: o.Log, Flight: o.Flight, Limits: o.Limits, Span: o.Span, Spoil: o.Spoil,
	})
	if err != nil {
		return nil, err
	}
	channel := peers.New(en)
	p := &Proxy{
		engine: en, server: server.New(en), peers: channel, filters: newBackgroundRunner(en), startProgram: o.Start,
		limiter: clusterlimit.New(en, channel), cache: cache.New(en, channel, o.Cache, o.Disks),
	}
	p.builder = engine.SnapshotBuilder{
		Engine: en, Filters: o.Filters, Folder: static.Filter,
		Stages: []engine.StageBuilder{p.limiter.BuildStage, p.cache.BuildStage}, ClusterSecret: channel.KeySecret,
	}
	return p, nil
}

// Run runs the event loops until ctx ends or one of them fails. It changes no setting of the runtime. GOMAXPROCS should
// be Options.Threads + 2, so that a loop need not wait for the garbage collector or a TLS handshake.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.cache.Close()
	return p.engine.Run(ctx, p.server.WatchMemory, p.limiter.Run, func(ctx context.Context) { engine.RunPreemption(ctx, p.engine) }, p.watchLoops,
		p.filters.Run)
}

func (p *Proxy) watchLoops(ctx context.Context) {
	var loops []*loop.Loop
	for _, t := range p.engine.Threads {
		loops = append(loops, t.Loop)
	}
	loop.RunWatchdog(ctx, loops, p.engine.Log)
}

// Prepare builds a configuration for Commit. files has the contents of all files that cfg names, and gen is the number
// of the generation. Prepare fails if a filter or file is invalid or a Start function fails. It never changes the running configuration.
func (p *Proxy) Prepare(gen uint64, cfg *config.Config, files map[string][]byte) (*Snapshot, error) {
	s, err := p.builder.Prepare(gen, cfg, files)
	if err != nil {
		return nil, err
	}
	if err := p.start(s); err != nil {
		return nil, err
	}
	if cfg.Cluster != nil && (cfg.Cache.Share || engine.HasFilter(s, config.CountsInCluster)) {
		s.Listeners[engine.PeerListener] = p.peers.NewListener(cfg.Cluster.CacheBind())
	}
	return s, nil
}

// Commit makes s the running configuration. Requests in progress keep theirs.
func (p *Proxy) Commit(s *Snapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.engine.Commit(s)
	p.server.FollowListeners(s)
	p.filters.Commit(s)
	p.server.SetMemoryLimit(s.Config)
	p.server.SetProtection(s.Config.Protect, s.Blocked.List)
	p.server.SetBans(p.banned)
	p.followPeers()
}

// SetState sets the health of the backends, the operator overrides and the other nodes. It closes connections that
// these no longer allow.
func (p *Proxy) SetState(s state.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sharing = s.Cache
	p.followPeers()
	p.engine.SetState(s)
	p.server.ApplyState(&s)
	p.banned = s.Banned
	p.server.SetBans(p.banned)
}

// followPeers follows a change of the nodes or of the configuration. The caller holds mu.
func (p *Proxy) followPeers() {
	sharing := p.sharing
	if v := p.engine.View.Load(); v == nil || v.Listeners[engine.PeerListener] == nil {
		sharing = nil // the configuration shares nothing with other nodes, or there is none yet
	}
	changed, err := p.peers.Update(sharing)
	if err != nil {
		p.engine.Log.Error("the node shares neither cache nor limits", "err", err)
	}
	if changed {
		p.cache.OwnersChanged()
	}
	var bind netip.AddrPort
	if p.peers.Nodes() != nil {
		bind = sharing.Bind
	}
	p.server.ListenForNodes(bind) // also without a change, because it may have failed before
}

// Drain stops accepting connections and asks clients to close theirs, so that idle connections and short requests end
// before the deadline. At end, it closes the remaining connections. Done is closed when none is left. A further call
// can only move end to an earlier time.
func (p *Proxy) Drain(deadline, end time.Time) {
	p.limiter.Drain()
	p.server.Drain(deadline, end)
}

// HandoverProgress counts the client connections since the drain began. It may wait briefly for the event loops.
func (p *Proxy) HandoverProgress() stats.Handover {
	return *cmp.Or(p.server.DrainProgress(), &stats.Handover{})
}

// Stats returns the metrics of the proxy since its start, and the load of each backend.
func (p *Proxy) Stats() stats.Stats {
	s := engine.CollectMetrics(p.engine)
	p.server.AddStats(&s)
	s.Samples = append(s.Samples, p.cache.Samples()...)
	s.Samples = append(s.Samples, p.filters.Samples()...)
	return s
}

// Clients returns the heaviest clients of the last minutes.
func (p *Proxy) Clients() stats.Clients {
	var all []stats.Clients
	for _, t := range p.engine.Threads {
		all = append(all, t.TopClients.Report(time.Now()))
	}
	return stats.SumClients(all...)
}

// BanReport returns the clients that have exceeded a rule of protect.ban since the last call, and a sample of all clients.
// The caller decides on their bans, and passes those to SetState.
func (p *Proxy) BanReport() stats.BanReport { return p.engine.Bans.TakeReport(time.Now()) }

// Done returns a channel that is closed at the end of a drain.
func (p *Proxy) Done() <-chan struct{} { return p.server.Done() }

// Flush writes the buffered lines of the access log, and the last invalidations to the disks of the
// cache. It ends the background work of filters, so call it after a drain. It blocks as long as the file of the log does.
func (p *Proxy) Flush() {
	var flushing sync.WaitGroup
	defer flushing.Wait()
	flushing.Go(p.filters.Stop)
	flushing.Go(p.cache.Memory.Flush)
	if p.engine.Access != nil {
		p.engine.Access.Flush()
	}
}

// LastIterations returns the start of the last iteration of each event loop, by thread.
func (p *Proxy) LastIterations() []time.Time {
	all := make([]time.Time, len(p.engine.Threads))
	for i, t := range p.engine.Threads {
		all[i] = t.Loop.LastTurn()
	}
	return all
}

// Idle returns the time since the last event of any event loop, or 0 if that is less than about a second.
func (p *Proxy) Idle() time.Duration {
	least := p.engine.Threads[0].Loop.Idle()
	for _, t := range p.engine.Threads {
		least = min(least, t.Loop.Idle())
	}
	return least
}

// Served reports whether a backend of an HTTP pool has recently responded with a status
// that the health check of the pool expects.
func (p *Proxy) Served(id lb.BackendID, within time.Duration) bool {
	return engine.Served(p.engine, id, within)
}

// MemoryLimit returns the bytes of this process at which the proxy rejects requests, or 0 without a configuration.
func (p *Proxy) MemoryLimit() int64 { return p.engine.Memory.Limit.Load() }

// ServesHTTP3 reports whether a UDP socket is open. Requests then allocate memory, unlike those of HTTP/1 and HTTP/2.
func (p *Proxy) ServesHTTP3() bool { return p.server.ServesHTTP3() }
