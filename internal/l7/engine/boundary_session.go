package engine

import (
	"bytes"
	"context"
	"crypto/tls"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// sessionMethods implements the methods of a boundary's Session, which are documented on l7.Session. They answer from
// facts that the loop has collected before the phase, and record settings that it applies afterwards. So any goroutine
// may call them at any time.
type sessionMethods struct {
	tls *tls.ConnectionState

	mu       sync.Mutex
	facts    sessionFacts
	settings sessionSettings
}

// sessionFacts holds what a phase can ask about its request.
type sessionFacts struct {
	ctx            context.Context
	pools          knownPools
	tried          Tried
	result         *l7.Result // nil until the request has ended
	body           []byte
	bodyIsComplete bool
	fromBackend    bool
	mayWaitForPool bool // the phase also sees the pools that are added while it runs
}

// sessionSettings holds what a phase has set. A zero value means no change.
type sessionSettings struct {
	timeout, delay       time.Duration
	hash                 uint64
	logFields            telemetry.OwnFields
	skipsBody, isPrivate bool
}

// factsFor collects the facts for a call, and charges b for their memory.
func (x *Exchange) factsFor(f *Filter, c *phaseCall, b *boundary) sessionFacts {
	facts := sessionFacts{ctx: context.Background(), pools: x.knownPools(), tried: slices.Clone(x.history.tried), fromBackend: !x.generated}
	if c.phase == phaseLog {
		facts.result = new(x.Session.Result())
	}
	body, isComplete := x.heldPrefix(f)
	facts.body, facts.bodyIsComplete = bytes.Clone(body), isComplete
	b.heldBytes += len(body)
	return facts
}

// applySettings applies what the phase of call c has set.
func (x *Exchange) applySettings(set sessionSettings, c *phaseCall) {
	s := &x.Session
	s.SetTimeout(set.timeout)
	s.Delay(set.delay)
	if set.hash != 0 {
		x.setHash(set.hash)
	}
	for _, f := range set.logFields {
		s.LogField(f.Name, f.Value)
	}
	if set.skipsBody && (c.phase <= phaseRequest || c.phase == phaseResponse) {
		s.SkipBody()
	}
	if set.isPrivate {
		s.KeepPrivate()
	}
}

// begin prepares for a phase, and discards what was set outside one.
func (m *sessionMethods) begin(facts sessionFacts) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.facts, m.settings = facts, sessionSettings{}
}

// end returns what the phase has set.
func (m *sessionMethods) end() (set sessionSettings) {
	m.locked(func() { set, m.settings = m.settings, sessionSettings{} })
	return set
}

func (m *sessionMethods) known() (facts sessionFacts) {
	m.locked(func() { facts = m.facts })
	return facts
}

func (m *sessionMethods) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func (m *sessionMethods) Context() context.Context  { return m.known().ctx }
func (m *sessionMethods) FromBackend() bool         { return m.known().fromBackend }
func (m *sessionMethods) TLS() *tls.ConnectionState { return m.tls }

func (m *sessionMethods) ClientNetwork(a netip.Addr) netip.Addr {
	return m.known().pools.first.ClientNetwork(a)
}

func (m *sessionMethods) Body() ([]byte, bool) {
	facts := m.known()
	return facts.body, facts.bodyIsComplete
}

func (m *sessionMethods) Result() l7.Result {
	if r := m.known().result; r != nil {
		return *r
	}
	return l7.Result{}
}

func (m *sessionMethods) PoolNamed(name string) *l7.Pool {
	facts := m.known()
	if facts.mayWaitForPool {
		if p := facts.pools.thread.Engine.View.Load().ByName[name]; p != nil {
			return &p.Pool
		}
	}
	return facts.pools.poolNamed(name)
}

func (m *sessionMethods) Backends(pool *l7.Pool, yield func(*l7.Backend, int) bool) {
	facts := m.known()
	facts.pools.eachUsable(pool, facts.tried, yield)
}

func (m *sessionMethods) Count(filter, event string) {
	m.known().pools.thread.Tally.FilterEvent(filter, event)
}

func (m *sessionMethods) LogField(name, text string) (kept bool) {
	m.locked(func() { kept = m.settings.logFields.Set(name, text) })
	return kept
}

func (m *sessionMethods) SetHashKey(key string) {
	m.locked(func() { m.settings.hash = balance.Hash(key) })
}

func (m *sessionMethods) SetTimeout(d time.Duration) { m.locked(func() { m.settings.timeout = d }) }
func (m *sessionMethods) Delay(d time.Duration)      { m.locked(func() { m.settings.delay = d }) }
func (m *sessionMethods) SkipBody()                  { m.locked(func() { m.settings.skipsBody = true }) }
func (m *sessionMethods) KeepPrivate()               { m.locked(func() { m.settings.isPrivate = true }) }
