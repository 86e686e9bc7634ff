package engine

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unique"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// A Pick phase may return an address that no pool lists. Such a backend borrows the settings of the request's pool, but
// is not a member: the balancer, ejection and the per-backend metrics do not know about it. The engine remembers the
// backend only to reuse connections, and may forget the backend at any time.

const (
	maxUnlisted      = 32768            // how many such backends a worker remembers
	unlistedLifetime = 10 * time.Second // an entry is forgotten after this long without a request or a connection
	evictionSample   = 8                // a full table evicts the least recently used among this many random entries
	nameLifetime     = 10 * time.Second // a name is resolved again after this long; package net does not report TTLs
	maxLookups       = 4096             // how many requests may wait for DNS lookups
)

// unlistedTable holds the unlisted backends of all pools. The zero value is ready to use, and safe for concurrent use.
type unlistedTable struct {
	lookups fairshare.Counter

	mu      sync.RWMutex // guards the fields below
	entries map[unlistedKey]*unlistedEntry
	closing []*Endpoint // forgotten endpoints whose connections the threads still have to close
}

type unlistedKey struct {
	pool                *poolState
	settings            unique.Handle[endpointKey]
	address, serverName string
	publicOnly          bool
}

type unlistedEntry struct {
	backend    atomic.Pointer[Backend]
	usedAt     atomic.Int64 // loop time, accurate to a second
	resolvedAt atomic.Int64 // loop time
	isName     bool
}

// connectUnlisted continues an attempt by connecting to an address that a filter picked and that the pool does not
// list.
func (x *Exchange) connectUnlisted(pool *Pool, key unlistedKey) {
	table, now := &x.Thread.Engine.unlisted, x.Thread.Loop.Now()
	known := table.find(key, now)
	if known != nil && !known.claimLookup(now) {
		x.connect(known.backendIn(pool))
		return
	}
	key.address, key.serverName = strings.Clone(key.address), strings.Clone(key.serverName)
	_, notIP := netip.ParseAddrPort(key.address)
	if notIP == nil && !key.publicOnly || strings.HasPrefix(key.address, "unix:") {
		x.connectNew(pool, key, config.Backend{Address: key.address})
		return
	}
	x.resolveUnlisted(pool, key, known)
}

// resolveUnlisted resolves the backend's host name off the loop, and then connects. The argument `known` is the entry
// from the previous lookup, or nil.
func (x *Exchange) resolveUnlisted(pool *Pool, key unlistedKey, known *unlistedEntry) {
	host, service, _ := net.SplitHostPort(key.address)
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil || host == "" {
		x.failPick(fmt.Errorf("%q is not HOST:PORT", key.address))
		return
	}
	var found []netip.Addr
	lookUp := func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, pool.Config.Connections.ConnectTimeout)
		defer cancel()
		found, err = net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err == nil && key.publicOnly {
			found, err = keepPublic(found)
		}
		return err
	}
	x.Offload(&x.Thread.Engine.unlisted.lookups, maxLookups, lookUp, func(err error) {
		var previous *Endpoint
		if known != nil {
			previous = known.backend.Load().Endpoint
		}
		dns, isDNS := errors.AsType[*net.DNSError](err)
		isGone := isDNS && dns.IsNotFound || errors.Is(err, errNotPublic)
		switch {
		case err == nil:
			x.connectNew(pool, key, selectAddress(found, uint16(port), previous))
		case known != nil && !isGone: // DNS is failing, but the backend may be fine, so keep the old address
			x.connect(known.backendIn(pool))
		default:
			x.Thread.Engine.unlisted.forget(key, x.Thread.Loop.Now())
			e := errorPick(err)
			e.Failure = l7.FailedConnect
			x.attemptFailed(e)
		}
	})
}

// selectAddress picks one of a name's addresses. It keeps the previous address, or moves on to the next if a connection
// to the previous address has failed.
func selectAddress(all []netip.Addr, port uint16, previous *Endpoint) config.Backend {
	for i := range all {
		all[i] = all[i].Unmap()
	}
	slices.SortFunc(all, netip.Addr.Compare) // puts IPv4 first, and undoes the rotation that DNS servers apply
	at := 0
	if previous != nil {
		at = slices.Index(all, previous.Remote.Addr.Addr())
		if at < 0 || previous.Reachability.IsAvoided() {
			at = (at + 1) % len(all)
		}
	}
	return config.Backend{Address: netip.AddrPortFrom(all[at], port).String()}
}

// connectNew remembers a new unlisted backend at the IP address or path in c, and connects to it.
func (x *Exchange) connectNew(pool *Pool, key unlistedKey, c config.Backend) {
	settings := key.settings.Value()
	settings.Address = c.Address
	settings.namedByHost = settings.namedByHost && key.serverName == ""
	settings.anyName = settings.anyName && key.serverName == ""
	settings.noTLS = settings.noTLS && key.serverName == ""
	e, err := newEndpoint(settings, len(x.Thread.Engine.Threads))
	if err != nil {
		x.failPick(err)
		return
	}
	if !settings.noTLS {
		host, _, _ := net.SplitHostPort(key.address) // empty for a Unix socket path
		e.secure = &clientTLS{pool.unlistedTLS().Clone()}
		e.secure.config.ServerName = cmp.Or(key.serverName, settings.tls.ServerName, host)
		if settings.anyName {
			certs.AcceptAnyName(e.secure.config)
		}
	}
	entry := &unlistedEntry{isName: c.Address != key.address}
	picked := l7.Backend{Address: key.address, ServerName: key.serverName, PublicOnly: key.publicOnly}
	if path, isUnix := strings.CutPrefix(key.address, "unix:"); isUnix {
		picked.Socket = path
	}
	entry.backend.Store(&Backend{Backend: picked, Config: &c, Pool: pool, Endpoint: e, Load: new(load)})
	x.connect(x.Thread.Engine.unlisted.add(key, entry, x.Thread.Loop.Now()).backendIn(pool))
}

// failPick fails a request because the backend that a filter selected cannot be used.
func (x *Exchange) failPick(err error) { x.Fail(errorPick(err)) }

func errorPick(err error) *l7.Error {
	return &l7.Error{Status: 503, Reason: lb.NoHealthyBackend, Err: fmt.Errorf("the backend that a filter picked: %w", err)}
}

func (b *Backend) isUnlisted() bool { return b.PoolName == "" }

// unlistedSessions is how many TLS sessions the unlisted backends of a pool keep for resumption.
const unlistedSessions = 4096

// newUnlistedTLS returns a function that yields the TLS settings for a pool's unlisted backends, without a server name.
// The settings are built lazily, because most pools never need them.
func newUnlistedTLS(c *config.Pool, files *certs.Files) (func() *tls.Config, error) {
	var own *tls.Config
	if c.TLS != nil {
		var err error
		own, err = files.ClientConfig(c.TLS, c.Protocol, "")
		if err != nil {
			return nil, err
		}
	}
	return sync.OnceValue(func() *tls.Config {
		settings := cmp.Or(own, certs.DefaultClientConfig(c.Protocol))
		settings.ClientSessionCache = tls.NewLRUClientSessionCache(unlistedSessions)
		return settings
	}), nil
}

// claimLookup reports whether this request must resolve the name again. As long as the old address works, only one
// request waits for the lookup.
func (e *unlistedEntry) claimLookup(now time.Duration) bool {
	if !e.isName {
		return false
	}
	last := e.resolvedAt.Load()
	return e.backend.Load().isAvoided() || now-time.Duration(last) >= nameLifetime && e.resolvedAt.CompareAndSwap(last, int64(now))
}

// backendIn returns the entry's backend, attached to the given version of the pool so that the current limits apply.
// The backend's connections survive a reload.
func (e *unlistedEntry) backendIn(pool *Pool) *Backend {
	b := e.backend.Load()
	if b.Pool != pool {
		b = new(*b)
		b.Pool = pool
		e.backend.Store(b)
	}
	return b
}

func (t *unlistedTable) find(key unlistedKey, now time.Duration) *unlistedEntry {
	t.mu.RLock()
	e := t.entries[key]
	t.mu.RUnlock()
	if e != nil && now-time.Duration(e.usedAt.Load()) > time.Second {
		e.usedAt.Store(int64(now))
	}
	return e
}

// add stores e and returns it, unless an earlier entry leads to the same address. In that case add returns the earlier
// entry.
func (t *unlistedTable) add(key unlistedKey, e *unlistedEntry, now time.Duration) *unlistedEntry {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch old := t.entries[key]; {
	case old != nil && old.backend.Load().Endpoint.Key == e.backend.Load().Endpoint.Key:
		return old
	case old != nil:
		t.remove(key, now)
	case len(t.entries) >= maxUnlisted:
		t.remove(t.victim(), now)
	case t.entries == nil:
		t.entries = map[unlistedKey]*unlistedEntry{}
	}
	e.usedAt.Store(int64(now))
	e.resolvedAt.Store(int64(now))
	t.entries[key] = e
	return e
}

// victim returns roughly the least recently used entry, by sampling as Redis does. It relies on the random order of map
// iteration. The caller holds mu.
func (t *unlistedTable) victim() (oldest unlistedKey) {
	left, least := evictionSample, int64(math.MaxInt64)
	for key, e := range t.entries {
		if at := e.usedAt.Load(); at < least {
			oldest, least = key, at
		}
		left--
		if left == 0 {
			break
		}
	}
	return oldest
}

func (t *unlistedTable) forget(key unlistedKey, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries[key] != nil {
		t.remove(key, now)
	}
}

// remove forgets an entry. The requests at its backend continue, and their connections close afterwards. The caller
// holds mu.
func (t *unlistedTable) remove(key unlistedKey, now time.Duration) {
	e := t.entries[key].backend.Load().Endpoint
	delete(t.entries, key)
	e.Retired.Store(true)
	e.staleBefore.Store(int64(now))
	if e.Open.Load() > 0 {
		t.closing = append(t.closing, e)
	}
}

// collect forgets unused entries, and returns the endpoints that have connections.
func (t *unlistedTable) collect(now time.Duration) (open []*Endpoint) {
	var unused []unlistedKey
	t.mu.RLock()
	for key, entry := range t.entries {
		if e := entry.backend.Load().Endpoint; e.Open.Load() > 0 {
			open = append(open, e)
		} else if now-time.Duration(entry.usedAt.Load()) > unlistedLifetime {
			unused = append(unused, key)
		}
	}
	t.mu.RUnlock()
	for _, key := range unused {
		t.forget(key, now)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closing = slices.DeleteFunc(t.closing, func(e *Endpoint) bool { return e.Open.Load() == 0 })
	return append(open, t.closing...)
}

// collectUnlisted forgets unused unlisted backends. It appends the endpoints that still have connections to
// EndpointList, so that the threads sweep their idle connections.
func (en *Engine) collectUnlisted() {
	open := en.unlisted.collect(en.Threads[0].Loop.Clock())
	en.mu.Lock()
	defer en.mu.Unlock()
	if all := *en.EndpointList.Load(); len(open) > 0 || len(all) > en.listedEndpoints {
		en.EndpointList.Store(new(slices.Concat(all[:en.listedEndpoints], open)))
	}
}
