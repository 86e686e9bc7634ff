package certs

import (
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/stats"
)

// Limits for handshakes that wait for an on-demand certificate. When maxRequested or maxCertificateWaits is reached,
// room is made by dropping the newest entry of the client that has the most.
const (
	maxRequested        = 1000        // domains that this process remembers
	maxCertificateWaits = 200         // handshakes that wait at the same time
	requestAgain        = time.Minute // interval between requests for a domain that still has no certificate
)

// requestedNames records the domains that clients have asked for but that have no certificate yet. The supervisor
// collects these names.
//
// The first request for a domain starts a short period in which handshakes wait for its certificate. After that period,
// handshakes get the default certificate at once. A new period can start once requestAgain has passed.
//
// The zero value is ready to use.
type requestedNames struct {
	mu      sync.Mutex // guards the fields below
	names   map[string]*requestedName
	entries fairshare.Queue[string]        // which client added each name, so that no client can crowd out the others
	new     fairshare.Queue[string]        // names that the supervisor has not collected yet
	waiting fairshare.Queue[chan struct{}] // each channel is closed if its handshake is evicted from the queue
	changed chan struct{}                  // closed when the configuration changes
}

// requestedName records a recent request for a domain. It is out of date once it is older than requestAgain.
type requestedName struct {
	since    time.Time
	entry    *fairshare.Entry[string]
	repeated bool // a client from a second network has requested the domain too
}

// CertificateRequests implements proxy.Proxy.CertificateRequests.
func (st *State) CertificateRequests() (all []stats.CertificateRequest) {
	r := &st.requested
	r.mu.Lock()
	defer r.mu.Unlock()
	for e := r.new.Pop(0); e != nil; e = r.new.Pop(0) {
		all = append(all, stats.CertificateRequest{Domain: e.Value, Network: e.Client().Network})
	}
	return all
}

// begin records that a handshake needs a certificate for name. It returns the handshake's entry in r.waiting, or nil if
// the handshake must not wait. For example, the result is nil if the domain was first requested more than `wait` ago. A
// certificate that has not arrived by then will probably never come.
func (r *requestedNames) begin(name string, c fairshare.Client, now time.Time, wait time.Duration) *fairshare.Entry[chan struct{}] {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.names[name]
	switch {
	case known == nil || now.Sub(known.since) >= requestAgain:
		known = r.remember(name, c, now)
		if known == nil {
			return nil
		}
		r.new.Add(name, c, maxRequested)
	case !known.repeated && known.entry.Client().Network != c.Network:
		// Queue the name once more for this second network. The first network's entry may be stuck behind many other
		// names that the same network has requested.
		known.repeated = true
		r.new.Add(name, c, maxRequested)
	}
	if now.Sub(known.since) >= wait {
		return nil
	}
	entry, dropped := r.waiting.Add(make(chan struct{}), c, maxCertificateWaits)
	if dropped != nil {
		close(dropped.Value)
	}
	return entry
}

// remember adds a name. It returns nil if the client has used its share. The caller holds mu.
func (r *requestedNames) remember(name string, c fairshare.Client, now time.Time) *requestedName {
	if r.names == nil {
		r.names = map[string]*requestedName{}
	}
	for old, n := range r.names {
		if now.Sub(n.since) >= requestAgain {
			r.entries.Remove(n.entry)
			delete(r.names, old)
		}
	}
	entry, dropped := r.entries.Add(name, c, maxRequested)
	r.names[name] = &requestedName{since: now, entry: entry}
	if dropped != nil {
		delete(r.names, dropped.Value)
	}
	return r.names[name]
}

func (r *requestedNames) end(entry *fairshare.Entry[chan struct{}]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting.Remove(entry)
}

// next returns a channel that is closed when the configuration next changes.
func (r *requestedNames) next() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	return r.changed
}

// wake lets handshakes look for their certificates again.
func (r *requestedNames) wake() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// serverFor returns the TLS configuration for the server name that a client has sent. If the name is unknown and may
// get a certificate on demand, serverFor waits up to MaxWait for that certificate.
func (s *Server) serverFor(w *tlsconn.Wire, serverName string) *Server {
	name := strings.ToLower(strings.TrimSuffix(serverName, "."))

	if !s.onDemand || s.Names.find(name) != nil || !config.IsDomain(name) {
		return s
	}
	p := s.store
	cfg, _ := p.current(s.listener)
	if d := cfg.ACME.OnDemand; d == nil || d.Ask == "" && !d.Lists(name) {
		return s
	}

	entry := p.requested.begin(name, w.Owner, time.Now(), p.MaxWait)
	if entry == nil {
		return s
	}
	defer p.requested.end(entry)
	w.Await(func() { s = s.awaitCertificate(name, entry.Value) })
	return s
}

// awaitCertificate returns the listener's Server once it has a certificate for name. It returns s after MaxWait, or when
// the handshake is displaced by that of another client.
func (s *Server) awaitCertificate(name string, displaced <-chan struct{}) *Server {
	p := s.store
	late := time.NewTimer(p.MaxWait)
	defer late.Stop()
	for {
		changed := p.requested.next()
		if _, now := p.current(s.listener); now != nil && now.Names.find(name) != nil {
			return now
		}
		select {
		case <-changed:
		case <-displaced:
			return s
		case <-late.C:
			return s
		}
	}
}

// current returns the running configuration, and the named listener's Server, which is nil if there is none.
func (st *State) current(listener string) (*config.Config, *Server) {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.config, st.listeners[listener]
}
