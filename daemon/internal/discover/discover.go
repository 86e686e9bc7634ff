// Package discover follows backends whose addresses change without an edit of the configuration, as with containers or
// autoscaling. It finds the backends in DNS, in a file, on an HTTP server or in a registry such as Consul.
//
// A Set watches sources and keeps the last good answer from each. So no backend is removed when a source fails. An
// unusable entry in an answer does not affect the other entries, but a source with only such entries has failed. The Set
// reports only changes, and its methods may be called concurrently.
//
// To add a kind of source, write a file that implements Source, add a field to config.Discovery, and add a line to
// Open. Start reading at Source and Set.
//
// Package node gives its Set the sources of each configuration, and merges the answers into the pools.
package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// Source returns backends. Its methods are called by one goroutine at a time.
type Source interface {
	// Find looks up the backends once. An answer without backends and skipped entries means that there are no backends.
	// So leave out an entry that is not ready, and skip one that cannot be read.
	Find(context.Context) (Answer, error)
}

// Watcher is a source that can push its changes.
type Watcher interface {
	Source
	// Watch waits for changes after the last Find. It calls report() with the current backends as soon as the watch is
	// established, and again after each change. It returns when ctx ends, when the connection closes or fails, or when
	// a new Find is needed.
	Watch(ctx context.Context, report func(Answer)) error
}

// Answer is the result of a lookup.
type Answer struct {
	Backends []config.Backend
	Skipped  []error       // one error per unusable entry, naming that entry
	Good     time.Duration // time until the next lookup
}

// add appends b to the answer. If err is set, it records the entry as skipped instead.
func (a *Answer) add(entry string, b config.Backend, err error) {
	if err != nil {
		a.skip(entry, err)
		return
	}
	a.Backends = append(a.Backends, b)
}

func (a *Answer) skip(entry string, err error) {
	a.Skipped = append(a.Skipped, fmt.Errorf("%.300s: %w", entry, err))
}

// Open returns the Source that d describes.
func Open(d config.Discovery) Source {
	switch {
	case d.DNS != "":
		return newHosts(d)
	case d.SRV != "":
		return newRecords(d)
	case d.HTTP != "":
		return &list{api: newRegistry(d, d.HTTP), url: d.HTTP}
	case d.Consul != nil:
		return newConsul(d)
	case d.Etcd != nil:
		return newEtcd(d)
	case d.Kubernetes != nil:
		return newKubernetes(d)
	case d.Docker != nil:
		return newDocker(d)
	}
	return &file{path: d.File}
}

// Limits of lookups.
const (
	atOnce    = 16               // maximum concurrent lookups
	askTime   = 10 * time.Second // timeout for a lookup, including its retries
	soonest   = 200 * time.Millisecond
	latest    = time.Hour
	backOff   = time.Second // delay after the first failure; doubles with each further failure
	backOffTo = 30 * time.Second
)

// These limits apply to DNS sources, because TTLs cannot be relied on. For example, Docker's TTL is 10 minutes, even
// for a container that is about to go away.
const (
	dnsEvery    = 9 * time.Second // maximum time between lookups
	refreshRest = time.Second     // minimum time between lookups that Refresh triggers
	// goneAfter is how long a name must resolve to no address before it counts as gone, like HAProxy's "hold nx".
	goneAfter = 30 * time.Second
)

// These limits apply to the connections on which sources push changes.
const (
	// maxWatching limits concurrent watches, to stay below the 200 connections that a Consul agent accepts from one
	// address. Any further sources are polled every pollEvery.
	maxWatching = 150
	pollEvery   = 10 * time.Second
	// watchTime is how long a watch runs before the source is looked up in full again. The full lookup corrects any
	// errors that have built up from applying changes one by one.
	watchTime = 5 * time.Minute
)

// Options configures a Set. The zero value is usable.
type Options struct {
	// Note receives an event when a source begins to fail, recovers or skips entries. Note must not block, and may be
	// nil.
	Note func(terms.Event)
	Open func(config.Discovery) Source // defaults to this package's Open
}

// Set watches sources. Create it with New, and stop it with Close.
type Set struct {
	note          func(terms.Event)
	open          func(config.Discovery) Source
	ctx           context.Context
	cancel        context.CancelFunc
	running       sync.WaitGroup
	lookupPermits chan struct{} // semaphore for running lookups
	watching      chan struct{} // semaphore for Watchers that are waiting for changes
	changed       chan struct{}

	mu       sync.Mutex // guards the fields below, and those of every watch
	watches  map[string]*watch
	recalled map[string][]config.Backend // answers saved by an earlier process, used until the source answers
}

// watch is one watched source.
type watch struct {
	name    string
	source  Source
	remote  bool          // the source is not a local file
	refresh chan struct{} // signals an immediate lookup; nil except for DNS sources
	stop    context.CancelFunc
	asked   chan struct{} // closed after the first lookup

	last          []config.Backend // sorted; the last good answer
	answered      time.Time        // when the last good answer arrived; zero if this process has received none
	skipped       int              // number of unusable entries in the last good answer
	reasons       string           // the errors for the first maxReasons unusable entries
	err           error            // nil if the last lookup succeeded
	failing       time.Time        // when the current run of failures began
	missing       bool             // see api.SourceStatus
	absent        time.Time        // when the current run of "no such address" responses began
	gone          bool             // see api.SourceStatus
	fails         int              // consecutive failures
	watchFailures int              // consecutive times that Watch failed before reporting any backends
	asks          uint64
	failures      uint64
}

// New returns a Set without sources.
func New(o Options) *Set {
	if o.Note == nil {
		o.Note = func(terms.Event) {}
	}
	if o.Open == nil {
		o.Open = Open
	}
	s := &Set{note: o.Note, open: o.Open, changed: make(chan struct{}, 1), watches: map[string]*watch{}}
	s.lookupPermits, s.watching = make(chan struct{}, atOnce), make(chan struct{}, maxWatching)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close stops all watches and waits for running lookups.
func (s *Set) Close() {
	s.cancel()
	s.running.Wait()
}

// Recall restores the answers that an earlier process saved, keyed by source. A restored answer is used until its
// source answers again.
func (s *Set) Recall(found map[string][]config.Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recalled = found
}

// Follow replaces the watched sources. A source that was watched before keeps its answer.
func (s *Set) Follow(want []config.Discovery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wanted := map[string]bool{}
	for _, d := range want {
		wanted[d.String()] = true
		s.watch(d)
	}
	for name, w := range s.watches {
		if !wanted[name] {
			w.stop()
			delete(s.watches, name)
		}
	}
}

// Await adds sources, and waits until each has been looked up once or ctx ends. The next call to Follow decides which
// sources stay.
func (s *Set) Await(ctx context.Context, want []config.Discovery) {
	s.mu.Lock()
	var asked []chan struct{}
	for _, d := range want {
		asked = append(asked, s.watch(d).asked)
	}
	s.mu.Unlock()
	for _, a := range asked {
		select {
		case <-a:
		case <-ctx.Done():
			return
		}
	}
}

// watch returns the watch for a source, and starts one if necessary. The caller holds mu.
func (s *Set) watch(d config.Discovery) *watch {
	name := d.String()
	if w := s.watches[name]; w != nil {
		return w
	}
	ctx, stop := context.WithCancel(s.ctx)
	w := &watch{name: name, stop: stop, asked: make(chan struct{}), remote: d.File == "", last: s.recalledFor(d)}
	if d.DNS != "" || d.SRV != "" {
		w.refresh = make(chan struct{}, 1)
	}
	s.watches[name] = w
	w.source = s.open(d)
	s.running.Go(func() { s.runWatch(ctx, w) })
	return w
}

// Refresh triggers a new lookup for each given source that uses DNS, at most once a second per source. Refresh does not
// wait for the results.
func (s *Set) Refresh(sources []config.Discovery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range sources {
		if w := s.watches[d.String()]; w != nil {
			select {
			case w.refresh <- struct{}{}:
			default:
			}
		}
	}
}

// Found returns a source's last good answer, or nil if there is none.
func (s *Set) Found(d config.Discovery) []config.Backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.watches[d.String()]; w != nil {
		return w.last
	}
	return s.recalledFor(d)
}

// recalledFor returns the answer that an earlier process saved for a source, or nil if that answer has an address that the
// source may not list. Call it with mu held.
func (s *Set) recalledFor(d config.Discovery) []config.Backend {
	found := s.recalled[d.String()]
	if slices.ContainsFunc(found, func(b config.Backend) bool { return checkAddress(b, d.File == "") != nil }) {
		return nil
	}
	return found
}

// Changed returns a channel that is signalled when a source changes its answer, starts failing or recovers. Several
// changes may share one signal.
func (s *Set) Changed() <-chan struct{} { return s.changed }

// Sources returns the status of every source, sorted by name.
func (s *Set) Sources() []api.SourceStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]api.SourceStatus, 0, len(s.watches))
	for _, w := range s.watches {
		all = append(all, api.SourceStatus{
			Name: w.name, Backends: len(w.last), Answered: w.answered, Skipped: w.skipped, Reasons: w.reasons,
			Failing: w.failing, Err: w.err, Missing: w.missing, Gone: w.gone, Lookups: w.asks, Failures: w.failures,
		})
	}
	slices.SortFunc(all, func(a, b api.SourceStatus) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// runWatch repeats the lookup of a source until ctx ends.
func (s *Set) runWatch(ctx context.Context, w *watch) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var asked time.Time
	for {
		select {
		case <-w.refresh:
			timer.Reset(time.Until(asked.Add(refreshRest)))
			continue
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		answer, err := s.ask(ctx, w)
		if ctx.Err() != nil {
			return
		}
		pause := s.learn(w, answer, err)
		if asked.IsZero() {
			close(w.asked)
		}
		asked = time.Now()
		if w.refresh != nil {
			pause = min(pause, dnsEvery-rand.N(dnsEvery/10))
		}
		if source, ok := w.source.(Watcher); ok && err == nil {
			pause = s.await(ctx, w, source, pause)
		}
		timer.Reset(pause)
	}
}

// await runs the source's Watch, and returns the time until the next lookup. If maxWatching watches are already
// running, await returns at once, so the source is polled instead.
func (s *Set) await(ctx context.Context, w *watch, source Watcher, pause time.Duration) time.Duration {
	select {
	case s.watching <- struct{}{}:
		defer func() { <-s.watching }()
	default:
		return pause
	}
	ctx, cancel := context.WithTimeout(ctx, watchTime+rand.N(watchTime/10))
	defer cancel()
	err := source.Watch(ctx, func(answer Answer) {
		s.mu.Lock()
		w.watchFailures = 0
		s.mu.Unlock()
		s.learn(w, answer, nil)
	})
	if err == nil || ctx.Err() != nil {
		return backOff + rand.N(backOff)
	}
	return s.interrupted(w, err)
}

// interrupted records that a watch ended with an error. A single interruption is not a failure, because servers
// restart. A source whose watch keeps failing, for example for lack of permission, is reported as failing.
func (s *Set) interrupted(w *watch, err error) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	w.watchFailures++
	if w.watchFailures > 1 {
		return s.failed(w, fmt.Errorf("wait for changes: %w", err))
	}
	return backOff + rand.N(backOff)
}

func (s *Set) ask(ctx context.Context, w *watch) (Answer, error) {
	select {
	case s.lookupPermits <- struct{}{}:
		defer func() { <-s.lookupPermits }()
	case <-ctx.Done():
		return Answer{}, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	answer, err := w.source.Find(ctx)
	s.mu.Lock()
	w.asks++
	s.mu.Unlock()
	return answer, err
}

// learn records an answer or a failure, and returns the time until the next lookup.
func (s *Set) learn(w *watch, answer Answer, err error) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		return s.failed(w, err)
	}
	// Add jitter, to spread the lookups of many sources over time.
	pause := min(max(answer.Good, soonest), latest) + rand.N(answer.Good/10+1)
	answer, err = answer.usable(w.remote)
	if err != nil {
		return min(s.failed(w, err), pause) // the source responds, so a correction need not wait for a back-off
	}
	s.noteSkipped(w, answer.Skipped)
	found := tidy(answer.Backends)
	differs := !slices.Equal(found, w.last)
	w.last, w.answered, w.absent, w.gone = found, time.Now(), time.Time{}, false
	mended := w.err != nil && w.watchFailures < 2
	if mended {
		w.err, w.failing, w.fails = nil, time.Time{}, 0
		s.note(terms.Event{Kind: "discovery.recovered", Subject: w.name})
	}
	if mended || differs {
		s.signal()
	}
	return pause
}

// noteSkipped records the unusable entries of an answer, and reports a change. Call it with mu held.
func (s *Set) noteSkipped(w *watch, all []error) {
	named := reasonsFor(all)
	if len(all) == w.skipped && named == w.reasons {
		return
	}
	w.skipped, w.reasons = len(all), named
	if len(all) > 0 {
		s.note(terms.Event{Kind: "discovery.skipped", Subject: w.name, Detail: named})
	}
	s.signal()
}

// failed records a failed lookup, keeping the last answer, and returns the time until the next attempt. The caller
// holds mu.
func (s *Set) failed(w *watch, err error) time.Duration {
	w.failures++
	if w.err == nil {
		w.failing = time.Now()
		s.note(terms.Event{Kind: "discovery.failed", Subject: w.name, Detail: api.Public(err)})
	}
	if w.err == nil || w.err.Error() != err.Error() {
		s.signal()
	}
	w.err, w.missing = err, w.missing || isMissing(err)
	pause := min(backOff<<min(w.fails, 10), backOffTo)
	w.fails++
	if !isMissing(err) {
		w.absent = time.Time{}
	} else {
		w.absent = cmp.Or(w.absent, time.Now())
		if !w.gone {
			// Wait for goneAfter before marking the name as gone. Skip the wait if the last answer was saved by an
			// earlier process, because its age is unknown.
			if left := time.Until(w.absent.Add(goneAfter)); left > 0 && !w.answered.IsZero() {
				return min(pause, left)
			}
			w.gone = true
			s.signal()
		}
	}
	return pause + rand.N(pause/4)
}

// tidy sorts an answer and keeps one backend per address, so that the answer does not seem to change when a DNS server
// rotates its records.
func tidy(found []config.Backend) []config.Backend {
	out := slices.Clone(found)
	slices.SortStableFunc(out, func(a, b config.Backend) int { return strings.Compare(a.Address, b.Address) })
	return slices.CompactFunc(out, func(a, b config.Backend) bool { return a.Address == b.Address })
}

func (s *Set) signal() {
	select {
	case s.changed <- struct{}{}:
	default: // a signal is already pending
	}
}

// errNothing reports an empty answer. It is used for sources such as DNS, where an empty answer is probably a mistake.
var errNothing = errors.New("the name has no address")
