package telemetry

import (
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/stats"
)

const (
	// A client that leaves without a response has lost its request if it has waited abandonFactor times as long as the
	// slower responses of its route take, and at least minAbandonWait. Abandoned long polls and searches do not count.
	abandonFactor  = 4
	minAbandonWait = 200 * time.Millisecond
	minWebSocket   = time.Second // a WebSocket that ends earlier is lost
)

// MinBodyStall is the Record.Stall from which a client that leaves in the middle of a body has lost its request.
const MinBodyStall = 3 * time.Second

// patience returns how long a client must have waited for its departure to count against the service.
func (o *Record) patience(usualWait time.Duration) time.Duration {
	if o.Status != 0 {
		return MinBodyStall
	}
	return max(abandonFactor*usualWait, minAbandonWait)
}

// Outcome is the one definition of success. It lists what is served and what is ignored, and everything else is lost.
// That includes redirects from backends and filters, which a broken login or a loop produces in place of pages.
//
// usualWait is how long the slower responses at the record's place take to begin, or 0 if none has been served.
func (o *Record) Outcome(kind stats.AttemptKind, usualWait time.Duration) stats.Outcome {
	served := func(is bool) stats.Outcome {
		if is {
			return stats.Served
		}
		return stats.Lost
	}
	hasLeft := o.Reason == lb.ClientAbort
	isConfigured := o.Generated && o.Reason == "" // by the route's respond or redirect
	switch {
	case isConfigured, o.Reason == lb.SourceBlocked, o.Reason == lb.Draining, o.Reason == lb.OperatorClosed, o.Reason == lb.BackendDisabled,
		o.Reason == lb.Challenged:
		return stats.Ignored
	case kind == stats.HandshakeAttempts && o.Reason != "" && o.Host == "": // a port scan or a TCP check
		return stats.Ignored
	case kind == stats.HandshakeAttempts:
		return served(o.Reason == "")
	case kind == stats.ConnectionAttempts && o.BytesIn+o.BytesOut == 0 && (o.Reason == "" || hasLeft):
		return stats.Ignored
	case kind == stats.ConnectionAttempts:
		return served(o.BytesOut > 0)
	case o.Status == 101:
		return served(o.BytesOut > 0 && o.isOpen || o.Total >= minWebSocket)
	case hasLeft && o.Status == 0 && o.Latency < o.patience(usualWait):
		return stats.Ignored
	case o.Stall >= o.patience(usualWait):
		return stats.Lost
	}
	isComplete := o.Reason == "" || o.Reason == lb.FilterAnswer || hasLeft // a client may leave a download or a stream
	return served(isComplete && (o.Status/100 == 2 || o.Status == 304) && (o.GRPCStatus == "" || o.GRPCStatus == "0" || hasLeft))
}

// attempts counts a thread's attempts by place, until Attempts.Collect takes the counts.
type attempts struct {
	mu   sync.Mutex // guards the fields below; only Collect contends for it
	rows map[attemptKey]*attemptRow
	last *attemptRow // the row of the previous attempt, which the next one often needs too
}

type attemptKey struct {
	stats.Place
	cause stats.Cause // zero in the row that counts the outcomes
}

type attemptRow struct {
	key attemptKey
	attemptCounts
	// These seed the keys of clients. A client has credit on each route, so that one failing route cannot use up that of
	// another. It also has some at the host, because a wrong edit can move its requests to a route that it has never used.
	routeSeed, hostSeed uint64
	usualWait           time.Duration // the longest latency of a served request, which each further one reduces by a 16th
	usedAt              time.Time     // when Collect last found counts
}

// attemptCounts holds what stats.Attempts describes.
type attemptCounts struct {
	outcomes                         [len(stats.OutcomeNames)]uint64
	clients, firstLosses, displacing uint64
	callers                          stats.Callers
}

const (
	maxRows      = stats.MaxAttempts * 3 / 4 // the rest is for the rows of listeners
	attemptsIdle = 2 * time.Minute           // a row ends after this time without attempts
)

// fit returns the key under which a table with this many rows counts a new place. Hosts cannot crowd out routes, and a full
// table counts an attempt only for its listener.
func (k attemptKey) fit(rows int) attemptKey {
	if rows >= stats.MaxHostAttempts {
		k.Host = ""
	}
	if rows >= maxRows {
		k.Route, k.cause = "", stats.Cause{}
	}
	return k
}

func (a *attempts) find(key attemptKey) *attemptRow {
	if a.last == nil || a.last.key != key {
		a.last = a.rows[key]
	}
	return a.last
}

// row returns the row that counts a key. A new row copies the key's strings, because they may belong to a request.
func (a *attempts) row(key attemptKey) *attemptRow {
	if a.find(key) == nil {
		key = key.fit(len(a.rows))
	}
	if a.find(key) == nil {
		key.Listener, key.Host, key.cause.Pool = strings.Clone(key.Listener), strings.Clone(key.Host), strings.Clone(key.cause.Pool)
		if a.rows == nil {
			a.rows = map[attemptKey]*attemptRow{}
		}
		a.last = &attemptRow{key: key, routeSeed: maphash.Comparable(creditSeed, key.Place), hostSeed: hostSeed(key.Place)}
		a.rows[key] = a.last
	}
	return a.last
}

// Attempts counts the outcomes of a worker's attempts, for the rule that reports outages and for lbd_client_attempts_total.
// The zero value is ready to use, and its methods may be called concurrently.
type Attempts struct {
	credits   credits
	redirects credits // has the pairs of hosts between which clients were recently redirected

	mu        sync.Mutex // guards the fields below
	totals    map[attemptKey]*attemptTotal
	listeners map[string]*[len(stats.OutcomeNames)]uint64
}

type attemptTotal struct {
	stats.Attempts
	grewAt time.Time
}

// Count counts an attempt that has ended, on the thread that owns t. It allocates only for a new place.
//
// Call it before Record.Cause and Record.IsError. Only the usual wait at a place shows whether a client that left was
// impatient or has given up, so Count notes that in the record.
func (w *Attempts) Count(t *Tally, at stats.Place, client netip.Addr, o *Record, now time.Time) {
	if o.Counted.Out > 0 && !o.isOpen && (at.Kind == stats.ConnectionAttempts || o.Status == 101) {
		return // CountOpen has counted it
	}
	if o.RedirectHost != "" {
		w.redirects.earn(redirectKey(at.Host, o.RedirectHost), now)
	}
	a, key := &t.attempts, attemptKey{Place: at}
	a.mu.Lock()
	defer a.mu.Unlock()
	row := a.find(key)
	if row == nil {
		hasBeenServed := o.Outcome(at.Kind, 0) == stats.Served || w.credits.has(creditKey(hostSeed(at), 0), now)
		if !hasBeenServed || !stats.IsPlainHost(at.Host) {
			key.Host = ""
		}
		row = a.row(key)
	}
	outcome := o.Outcome(at.Kind, row.usualWait)
	row.outcomes[outcome]++
	o.hasGivenUp = o.Stall >= o.patience(row.usualWait)
	network := networkOf(client)
	if outcome != stats.Ignored {
		row.callers.Add(callerOf(network))
	}
	switch outcome {
	case stats.Served:
		row.usualWait = max(o.Latency, row.usualWait-row.usualWait/16, 1)
		if isFirstInTick := w.credits.earn(creditKey(row.routeSeed, network), now); isFirstInTick {
			row.clients++
			w.credits.earn(creditKey(row.hostSeed, network), now)
		}
		if row.outcomes[stats.Served] == 1 && row.key.Host != "" {
			w.credits.earn(creditKey(row.hostSeed, 0), now) // lets the other threads admit the host
		}
	case stats.Lost:
		first, displacing := w.credits.spend(creditKey(row.routeSeed, network), creditKey(row.hostSeed, network), now)
		if first+displacing > 0 {
			cause, failed := o.Cause()
			cause.Backend, cause.Rejected = "", cause.Rejected || !failed
			cause.Reason = cmp.Or(cause.Reason, w.reasonOfRedirect(at.Host, o, now))
			row = a.row(attemptKey{row.key.Place, cause})
			row.firstLosses += first
			row.displacing += displacing
		}
	}
}

// reasonOfRedirect tells a site that has moved, to HTTPS or to another host, from two hosts that redirect to each other. It
// returns "" for other responses.
func (w *Attempts) reasonOfRedirect(host string, o *Record, now time.Time) lb.Reason {
	switch {
	case o.RedirectsToHTTPS:
		return stats.ToHTTPS
	case o.RedirectHost == "" || o.Status != 301 && o.Status != 308:
		return ""
	case w.redirects.has(redirectKey(o.RedirectHost, host), now):
		return stats.RedirectLoop
	}
	return stats.Moved
}

func redirectKey(from, to string) uint64 {
	return creditKey(maphash.String(creditSeed, from), maphash.String(creditSeed, to)*goldenRatio)
}

// CountOpen counts a WebSocket or a TCP connection as served as soon as its backend has sent data, because it may then
// stay open for days. Call it before each Tally.Progress, with the bytes so far in o.BytesOut and o.Counted.
func (w *Attempts) CountOpen(t *Tally, at stats.Place, client netip.Addr, o *Record, now time.Time) {
	if o.BytesOut > 0 && o.Counted.Out == 0 {
		o.isOpen = true
		w.Count(t, at, client, o, now)
	}
}

// Collect adds the new counts of the threads. It returns the totals of the places that have had attempts recently, and
// the samples of lbd_client_attempts_total.
func (w *Attempts) Collect(tallies []*Tally, now time.Time) (all []stats.Attempts, samples []stats.Sample) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.totals == nil {
		w.totals, w.listeners = map[attemptKey]*attemptTotal{}, map[string]*[len(stats.OutcomeNames)]uint64{}
	}
	maps.DeleteFunc(w.totals, func(_ attemptKey, t *attemptTotal) bool { return now.Sub(t.grewAt) > attemptsIdle })
	for _, t := range tallies {
		for _, row := range t.attempts.take(now) {
			w.add(&row, now)
		}
	}
	all = slices.Grow(all, len(w.totals))
	for _, t := range w.totals {
		all = append(all, t.Attempts)
	}
	for _, listener := range slices.Sorted(maps.Keys(w.listeners)) {
		for outcome, n := range w.listeners[listener] {
			samples = append(samples, stats.Sample{Name: stats.MetricClientAttempts, Value: float64(n),
				Labels: []string{"listener", listener, "outcome", stats.OutcomeNames[outcome]}})
		}
	}
	return all, samples
}

// take returns copies of the rows that have counts, restarts these from zero, and removes idle rows.
func (a *attempts) take(now time.Time) (taken []attemptRow) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.last = nil
	for key, row := range a.rows {
		if row.attemptCounts != (attemptCounts{}) {
			taken = append(taken, *row)
			row.attemptCounts, row.usedAt = attemptCounts{}, now
		} else if now.Sub(row.usedAt) > attemptsIdle {
			delete(a.rows, key)
		}
	}
	return taken
}

func (w *Attempts) add(row *attemptRow, now time.Time) {
	byOutcome := Entry(w.listeners, row.key.Listener)
	for outcome, n := range row.outcomes {
		byOutcome[outcome] += n
	}
	key := row.key
	if w.totals[key] == nil {
		key = key.fit(len(w.totals))
	}
	t := Entry(w.totals, key)
	if t.ID == 0 {
		t.ID, t.Place, t.Cause = rand.Uint64()|1, key.Place, key.cause
	}
	t.Served += row.outcomes[stats.Served]
	t.Lost += row.outcomes[stats.Lost]
	t.Clients += row.clients
	t.FirstLosses += row.firstLosses
	t.Displacing += row.displacing
	t.Callers.Add(row.callers)
	t.grewAt = now
}

// credits remembers how often each client has been served, so that its losses can be told from a scanner's; see
// stats.Attempts.Displacing. It is a hash table of 1 MiB in which a new client replaces the one in its slot, unless that is
// active. All sites share it, and the regulars of one site must outlast some minutes of the others' visitors.
//
// A slot holds 32 bits of the key, the tick of its last credit, and the balance. Threads may overwrite each other's
// updates, which costs a credit. They write only when a value changes, so a busy client causes no contention.
type credits [1 << slotBits]atomic.Uint64

const (
	slotBits       = 17
	tagShift       = 64 - slotBits - 32 // a slot holds the bits of the key that follow its index
	secondsPerTick = 5
	activeTicks    = 3
	creditTicks    = 15 * 60 / secondsPerTick // then a client counts as new again
)

var creditSeed = maphash.MakeSeed()

func hostSeed(at stats.Place) uint64 {
	at.Route = ""
	return ^maphash.Comparable(creditSeed, at)
}

// networkOf identifies a client by its /24 or /48, because scanners often use a whole network.
func networkOf(client netip.Addr) uint64 {
	b := clientaddr.Network(client, 24, 48).Addr().As16()
	return binary.BigEndian.Uint64(b[:]) ^ binary.BigEndian.Uint64(b[8:])
}

// callerOf uses no seed, because all workers must agree on the result, also after an upgrade.
func callerOf(network uint64) stats.Callers {
	return min(max(stats.Callers(creditKey(0, network)>>48), 1), stats.SeveralCallers-1)
}

// creditKey identifies a client at a place. The network 0 stands for the place itself.
func creditKey(seed, network uint64) uint64 {
	key := (seed ^ network) * goldenRatio
	return (key ^ key>>32) * goldenRatio
}

// look returns a key's slot, its content, and whether that content is the key's and has not expired.
func (c *credits) look(key uint64, now time.Time) (slot *atomic.Uint64, content uint64, isKnown bool) {
	slot = &c[key>>(64-slotBits)]
	content = slot.Load()
	return slot, content, uint32(content>>32) == uint32(key>>tagShift) && tickOf(now)-uint16(content>>16) <= creditTicks
}

func tickOf(t time.Time) uint16 { return uint16(t.Unix() / secondsPerTick) }

func slotContent(key uint64, now time.Time, balance uint16) uint64 {
	return key>>tagShift<<32 | uint64(tickOf(now))<<16 | uint64(balance)
}

// isActive reports whether a slot's client has several credits, and has just earned one. It keeps its slot, because the outage
// of a site with one caller shows only in that client's credits.
func isActive(content uint64, now time.Time) bool {
	return uint16(content) > 1 && tickOf(now)-uint16(content>>16) <= activeTicks
}

func (c *credits) has(key uint64, now time.Time) bool {
	_, _, isKnown := c.look(key, now)
	return isKnown
}

// earn credits a client with a served attempt, and reports whether that is its first one in this tick.
func (c *credits) earn(key uint64, now time.Time) bool {
	slot, content, isKnown := c.look(key, now)
	balance := uint16(1)
	if isKnown {
		balance = min(uint16(content)+1, stats.MaxCredit)
	}
	next := slotContent(key, now, balance)
	if next != content && (isKnown || !isActive(content, now)) {
		slot.Store(next)
	}
	return next>>16 != content>>16
}

// spend returns what a client's lost attempt adds to stats.Attempts.FirstLosses and to Displacing. It takes the credit
// at the host only if the route does not know the client.
func (c *credits) spend(atRoute, atHost uint64, now time.Time) (first, displacing uint64) {
	slot, content, isKnown := c.look(atRoute, now)
	if !isKnown {
		hostSlot, balance, hasBeenServed := c.look(atHost, now)
		if !hasBeenServed || uint16(balance) == 0 {
			if !isActive(content, now) {
				slot.Store(slotContent(atRoute, now.Add(-secondsPerTick*time.Second), 0)) // so that earn still counts the client
			}
			return 1, 0
		}
		slot, content = hostSlot, balance
	}
	if uint16(content) == 0 {
		return 0, 0
	}
	slot.Store(content - 1)
	return 0, 1
}
