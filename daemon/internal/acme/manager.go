// Package acme obtains and renews TLS certificates automatically, by ACME (RFC 8555), from a CA such as Let's Encrypt.
// The CA rate-limits orders, and may send its challenge to any node, so the nodes must cooperate.
//
// Manager.Run orders each certificate that the running configuration lists. In a cluster one node orders a certificate,
// and all nodes use it. Package node passes Manager.Files to the workers, like the other files of a configuration. It
// then calls Manager.Applied to report which files the workers serve.
//
// order.go implements the steps of an order, and challenge.go chooses the challenges. storage.go keeps the records on
// disk, and index.go keeps them in memory. replicas.go and fetch.go exchange records between nodes. schedule.go
// computes when to renew, and when to retry after an error. rate_limit.go does so after a rate limit.
package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Options configures a Manager.
type Options struct {
	Node    string // name of this node
	Dir     string // directory in which the records are saved
	Cluster Cluster
	// Read returns the content of a file that the configuration names.
	Read func(name string) ([]byte, error)
	// Programs is the directory that contains the programs named in the configuration.
	Programs string
	// Resolvers are the DNS servers (host:port) used to follow CNAMEs of challenge records. The default is those in
	// /etc/resolv.conf.
	Resolvers []string
	// Requests returns the domains that clients have asked for since the last call, and that have no certificate.
	// Requests may be nil.
	Requests func() []stats.CertificateRequest
	// Requested is a channel that receives a signal when the Requests function has new domains to return.
	Requested <-chan struct{}
	Note      func(terms.Event)
	Log       *slog.Logger
	Version   string
	Now       func() time.Time // defaults to time.Now
}

// Parameters of the loop.
const (
	tick         = time.Second
	ordersAtOnce = 4
	// announceAgain is how long to wait for new files to be applied before repeating the signal on m.changed.
	announceAgain = 30 * time.Second
	considerAgain = time.Minute // longest time between two scans of all certificates
)

// Manager obtains a node's certificates. In a cluster, each node's Manager orders a share of the certificates.
type Manager struct {
	opts     Options
	storage  *Storage
	replicas *replicas // nil on a standalone node
	wake     chan struct{}
	changed  chan struct{}
	orders   sync.WaitGroup
	ca       ca

	// Only Run uses these fields.
	considered considered              // the inputs to the last full scan
	lookedAt   time.Time               // when that scan ran
	soon       map[string]time.Time    // due times that fall before the next full scan, by ID
	requests   fairshare.Queue[string] // domains that clients asked for, queued for Manager.admit
	emailTried emailAttempt            // the last attempt to change the account's address
	// dueSince tracks due jobs that are assigned to other nodes. It maps each job's record name to the time at which
	// the job became due.
	dueSince map[string]time.Time

	mu      sync.Mutex // guards the fields below
	config  *config.Config
	answers string            // digest of the challenge answers that the workers give
	applied map[string][]byte // the files that the workers have
	// appliedAs avoids comparing the same files repeatedly. Once announceFiles has found that a set of files equals
	// m.applied, it stores that set here. Until then, the field is nil.
	appliedAs *filesOf
	temporary map[string][]byte // self-signed certificates by file name
	ordering  map[string]bool   // orders in progress, by ID
	announced *filesOf          // the files that caused the last signal on m.changed
	announce  time.Time         // when to signal the same files again
	failure   string            // the last error in Manager.exchange, kept so that it is logged only once
	files     *filesOf
	listed    wantedOf
	asking    int                  // requested domains currently being checked by Manager.admit
	unsaved   map[string]time.Time // when to retry work whose result could not be saved, by ID

	// This lock is held while an on-demand domain is checked against the limits. It ensures that each check counts all
	// domains accepted so far.
	admitting sync.Mutex
}

// New opens the saved records. Run does the rest.
func New(o Options) *Manager {
	if o.Now == nil {
		o.Now = time.Now
	}
	secrets := func() [][]byte { return nil }
	if o.Cluster != nil {
		secrets = o.Cluster.CertificateSecrets
	}
	store, warnings := OpenStore(o.Dir, secrets)
	for _, line := range warnings {
		o.Log.Warn(line)
	}
	m := &Manager{
		opts: o, storage: store, wake: make(chan struct{}, 1), changed: make(chan struct{}, 1),
		temporary: map[string][]byte{}, ordering: map[string]bool{}, unsaved: map[string]time.Time{},
		dueSince: map[string]time.Time{}, soon: map[string]time.Time{},
	}
	m.ca.init(o)
	if o.Cluster != nil {
		m.replicas = newReplicas(o.Node, o.Cluster, store)
	}
	return m
}

// Store returns this node's records.
func (m *Manager) Store() *Storage { return m.storage }

// Restore adds the records from a backup, and waits until the other nodes have them too. A node that lacked the records
// would order the same certificates again. If `check` is set, Restore only validates the records.
func (m *Manager) Restore(ctx context.Context, records []Record, check bool) error {
	if err := m.storage.Restore(records, check); err != nil || check || m.replicas == nil || len(records) == 0 {
		return err
	}
	m.await(ctx, func() bool {
		own := m.storage.digests().All
		return m.replicas.all(func(s nodeState) bool { return s.All == own })
	})
	return nil
}

// Files returns the certificates and challenge answers that the workers need for a configuration, by file name. Do not
// modify the contents.
//
// The configuration may list a certificate that has not been issued yet. A self-signed certificate then takes its
// place. Older certificates for the same domains are included too (see former).
func (m *Manager) Files(c *config.Config) map[string][]byte {
	return maps.Clone(m.currentFiles(c).contents)
}

// currentFiles does the work of Files. The result is cached until the records change, because Run needs the files every
// second.
func (m *Manager) currentFiles(c *config.Config) *filesOf {
	version := m.storage.versions().files
	m.mu.Lock()
	last := m.files
	m.mu.Unlock()
	if last != nil && last.config == c && last.version == version {
		return last
	}
	all := make(map[string][]byte, len(m.wanted(c)))
	var waiting []string // domains whose certificate is not issued yet
	for _, w := range m.wanted(c) {
		var issued certificate
		switch {
		case m.storage.read(certificateKind+w.id, &issued) > 0:
			all[w.name] = issued.PEM
		case !w.onDemand:
			all[w.name] = m.temporaryPair(w.name, w.domains)
			waiting = append(waiting, w.domains...)
		}
	}
	for _, f := range m.former(c, waiting) {
		all[config.FormerFile(f.Names)] = f.PEM
	}
	if len(all) > 0 || c.ACME.OnDemand != nil {
		all[config.ACMEFile] = m.answersFor(c)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files = &filesOf{c, version, all}
	return m.files
}

// filesOf is the cached result of currentFiles for one configuration and one version of the records.
type filesOf struct {
	config   *config.Config
	version  uint64
	contents map[string][]byte
}

// answersFor returns the content of config.ACMEFile.
func (m *Manager) answersFor(c *config.Config) []byte {
	var answers config.ACMEAnswers
	var a account
	if m.storage.read(accountKind+accountID(&c.ACME), &a) > 0 {
		answers.Thumbprint = a.Thumbprint
	}
	listed := m.list(c).byID
	for _, e := range m.storage.active() {
		w, o := listed[idIn(e.Name)], e.order
		if w == nil {
			continue
		}
		if w.onDemand && o.Busy {
			answers.Domains = append(answers.Domains, w.domains...)
		}
		for domain, authorization := range o.Challenges {
			if answers.TLS == nil {
				answers.TLS = map[string]string{}
			}
			answers.TLS[domain] = authorization
		}
	}
	slices.Sort(answers.Domains)
	text, err := json.Marshal(answers)
	if err != nil {
		panic("acme: " + err.Error()) // the type always encodes
	}
	return text
}

func (m *Manager) temporaryPair(name string, domains []string) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.temporary[name] == nil {
		m.temporary[name] = selfSigned(domains, m.now())
	}
	return m.temporary[name]
}

// Applied tells the Manager which configuration and files the workers now serve.
func (m *Manager) Applied(c *config.Config, files map[string][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.config = c
	m.answers = hexDigest(files[config.ACMEFile])
	m.applied, m.appliedAs = ours(files), nil
	notify(m.wake)
}

// ours returns the files that come from a Manager.
func ours(files map[string][]byte) map[string][]byte {
	own := maps.Clone(files)
	maps.DeleteFunc(own, func(name string, _ []byte) bool { return !config.IsObtained(name) })
	return own
}

// Changed returns a channel that signals when the workers' files are out of date. Call Files to get the new ones.
func (m *Manager) Changed() <-chan struct{} { return m.changed }

// Wake makes Run check for changed records on other nodes. It never blocks.
func (m *Manager) Wake() { notify(m.wake) }

// Run obtains certificates until ctx ends.
func (m *Manager) Run(ctx context.Context) error {
	defer m.orders.Wait()
	next := pace.After(tick)
	// Publish this node's state at once. Other nodes need it before they can continue their orders.
	notify(m.wake)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.wake:
		case <-m.opts.Requested:
		case <-next:
			next = pace.After(tick)
		}
		m.mu.Lock()
		c := m.config
		m.mu.Unlock()
		m.exchange(ctx, c)
		if c == nil {
			continue
		}
		m.admitRequests(ctx, c)
		if len(m.wanted(c)) == 0 && c.ACME.OnDemand == nil || m.replicas != nil && (isPassive(c) || !m.replicas.membersKnown()) {
			continue
		}
		m.ensureAccount(&c.ACME)
		m.announceFiles(c)
		// Order nothing until the account key exists. Another node may still be creating it.
		if m.storage.read(accountKind+accountID(&c.ACME), new(account)) > 0 {
			m.considerEmail(ctx, &c.ACME)
			m.considerAll(ctx, c)
		}
	}
}

// exchange fetches newer records from other nodes, saves them to disk, and publishes this node's state.
func (m *Manager) exchange(ctx context.Context, c *config.Config) {
	var err error
	if m.replicas != nil {
		err = m.replicas.exchange(ctx)
		if isPassive(c) {
			m.replicas.passive = time.Now()
		}
	}
	var listed map[string]*wanted
	if c != nil {
		listed = m.list(c).byID
	}
	more, unsaved := m.storage.maintain(m.now(), func(record string) bool {
		return c == nil || strings.HasPrefix(record, accountKind) || listed[idIn(record)] != nil
	})
	if more {
		notify(m.wake)
	}
	err = errors.Join(err, unsaved, m.publish())
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != m.failure && err != nil {
		m.opts.Log.Error(errorText(err))
	}
	m.failure = text
}

// publish sends the state of this node to the others.
func (m *Manager) publish() error {
	if m.replicas == nil {
		return nil
	}
	records := m.storage.digests()
	m.mu.Lock()
	state := nodeState{Answers: m.answers, digests: records, Passive: isPassive(m.config)}
	m.mu.Unlock()
	return stateTopic.Publish(m.opts.Cluster, state)
}

// isPassive reports whether the node has no listeners, and so orders no certificates. A node without a configuration is
// not passive, because it may start serving in a moment.
func isPassive(c *config.Config) bool { return c != nil && len(c.Listeners) == 0 }

// announceFiles notifies the node if the workers lack current files.
func (m *Manager) announceFiles(c *config.Config) {
	current := m.currentFiles(c)
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case current == m.appliedAs, current == m.announced && time.Now().Before(m.announce):
	case maps.EqualFunc(current.contents, m.applied, bytes.Equal):
		m.appliedAs = current
	default:
		m.announced, m.announce = current, time.Now().Add(announceAgain)
		notify(m.changed)
	}
}

// considerAll starts the work that is due. It scans all certificates once a minute. Between scans, it looks only at the
// certificates that have changed or become due.
func (m *Manager) considerAll(ctx context.Context, c *config.Config) {
	changed := m.storage.takeChanged()
	// List the certificates after takeChanged. In the opposite order, an on-demand domain added between the two calls
	// would be missed until the next full scan.
	listed, now := m.list(c), m.now()
	state := considered{config: c}
	if m.replicas != nil {
		state.members = strings.Join(m.replicas.members, " ")
	}
	if state.members != m.considered.members {
		clear(m.dueSince)
		// The members have changed, so jobs may have new owners. This node takes over a job that its owner leaves
		// undone for too long. Restart those timers, so that the new owners get the full time.
	}
	if since := now.Sub(m.lookedAt); state != m.considered || since < 0 || since >= considerAgain {
		m.considered, m.lookedAt, m.soon = state, now, map[string]time.Time{}
		for _, w := range listed.all {
			m.plan(ctx, c, w)
		}
		return
	}
	for id := range changed {
		m.soon[id] = now
	}
	for id, at := range m.soon {
		switch w := listed.byID[id]; {
		case w == nil:
			delete(m.soon, id)
		case m.isBusy():
			return // no more jobs can start now; Run is woken when one finishes
		case !at.After(now):
			m.plan(ctx, c, *w)
		}
	}
}

// considered is a snapshot of the configuration and the live nodes at the last scan of all certificates. If either
// changes, considerAll scans again.
type considered struct {
	config  *config.Config
	members string // live nodes
}

// plan calls m.consider for a certificate, and notes when the next call is due.
func (m *Manager) plan(ctx context.Context, c *config.Config, w wanted) {
	delete(m.soon, w.id)
	if at := m.consider(ctx, c, w); at.Before(m.lookedAt.Add(considerAgain)) {
		m.soon[w.id] = at
	}
}

func (m *Manager) isBusy() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.ordering) >= ordersAtOnce
}

// consider starts an order or a renewal check for a certificate, if one is due and this node is responsible for it. It
// returns when to look again, assuming that the records and the members stay the same.
func (m *Manager) consider(ctx context.Context, c *config.Config, w wanted) time.Time {
	now := m.now()
	later := now.Add(considerAgain)
	if !m.hasTurn(w.id, c.ACME.URL(), now) {
		return later
	}
	var issued certificate
	have := m.storage.read(certificateKind+w.id, &issued) > 0
	switch {
	case m.waitsForDisk(w.id, now):
		return later
	case m.due(w.id, c.ACME.URL(), now):
		m.start(w.id, func() { m.order(ctx, c, w.id, w.domains) })
		return now
	case have && issued.Directory == c.ACME.URL() && issued.needsCheck(now):
		m.start(w.id, func() { m.checkRenewal(ctx, &c.ACME, w.id) })
		return now
	}
	var o order
	m.storage.read(orderKind+w.id, &o)
	for _, at := range []time.Time{issued.Renew, issued.Check, o.Next, m.heldUntil(w.id, &o, c.ACME.URL(), now)} {
		if at.After(now) && at.Before(later) {
			later = at
		}
	}
	return later
}

// start runs work for a certificate in the background, unless work for that certificate is already in progress. If the
// limit of ordersAtOnce concurrent jobs is reached, start does nothing, and the next tick tries again. It reports whether
// the work has started.
func (m *Manager) start(id string, work func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ordering[id] || len(m.ordering) >= ordersAtOnce {
		return false
	}
	m.ordering[id] = true
	m.orders.Go(func() {
		work()
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.ordering, id)
		notify(m.wake)
	})
	return true
}

// noteUnsaved delays the next attempt for a certificate after the retry time could not be saved to disk. The delay is
// kept only in memory.
func (m *Manager) noteUnsaved(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unsaved[id] = m.now().Add(pause(1))
}

// waitsForDisk reports whether the delay set by noteUnsaved is still running.
func (m *Manager) waitsForDisk(id string, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	again := m.unsaved[id]
	return now.Before(again) && again.Sub(now) <= pause(1)
}

// due reports whether a certificate should be ordered now.
func (m *Manager) due(id, directory string, now time.Time) bool {
	var o order
	m.storage.read(orderKind+id, &o)
	return m.needs(id, &o, directory, now) && (!o.waits(now) || o.isAtOtherCA(directory) || m.inherits(&o)) &&
		m.heldUntil(id, &o, directory, now).IsZero()
}

// needs reports whether a certificate is missing or should be replaced.
func (m *Manager) needs(id string, o *order, directory string, now time.Time) bool {
	var issued certificate
	return o.Requested || m.storage.read(certificateKind+id, &issued) == 0 || issued.Directory != directory || !now.Before(issued.Renew)
}

// When a node dies during an order, another node takes the order over immediately. But the order itself might be
// crashing the nodes, so this constant limits how many times in a row that happens.
const inherited = 2

// inherits reports whether this node may continue an order at once, because the node that was working on the order has
// died.
func (m *Manager) inherits(o *order) bool {
	return m.replicas != nil && o.Busy && o.Failures <= inherited && !slices.Contains(m.replicas.members, o.Node)
}

// now returns the current time. If this node's clock differs from the CA's, the CA's clock is used.
func (m *Manager) now() time.Time { return m.opts.Now().Add(m.ca.skew()) }

// A record's name begins with one of these kinds.
const (
	accountKind     = "account/"
	orderKind       = "order/"
	certificateKind = "certificate/"
	idLength        = 32
)

// idOf returns the ID of a certificate's records, given the certificate's file name.
func idOf(name string) string { return hexDigest([]byte(name))[:idLength] }

func hexDigest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is already pending
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
