package clusterlimit

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A filter that sets its Rate field limits the total requests to all nodes of the cluster. As in the shared cache, a
// request's key selects one node as the key's owner. Only the owner counts:
//
//	client ── rateStage ── rateBatch ══ TLS ══ countForNode ── quota.Table of the owner
//
// If the owner does not answer, the asking node falls back on its own share of the rate, such as a third in a cluster
// of three. It does so in two steps, because an owner that is merely busy may already have given the whole rate to
// other nodes. After RateWait, the node lets a request through only if its share is completely unused. All other
// requests keep waiting. After a further OwnerSilence, the node applies its share to those too. A late owner thus
// causes no wrong rejection, and each node lets at most one extra request of a burst through.
//
// The nodes notice a membership change at different times. So for a while after a change, both the former and the new
// owner of a key must allow a request. All nodes ask the owners in the same order, by name, so the first owner sees the
// requests of all nodes. If the order varied, two requests could each take the last permit at a different owner, and
// both would be rejected.

const (
	// DefaultRateWait is how long a key's owner may take to answer before it counts as late.
	DefaultRateWait = 5 * time.Millisecond
	// defaultOwnerSilence is how much longer requests wait for a late owner before they give up on it.
	defaultOwnerSilence = 200 * time.Millisecond
	// MaxRateBatch is the maximum number of requests in one message to an owner.
	MaxRateBatch = 128
	// maxRateChecks is how many of a thread's requests may wait for owners. Further requests use this node's share.
	maxRateChecks = 8192
	// settleTime is how long the nodes may disagree about the members.
	settleTime = 3 * time.Second
)

// rateCheck tracks a request while the owners of its key are asked in turn.
type rateCheck struct {
	x      *engine.Exchange
	thread *thread
	filter string // the filter's name
	ticket engine.Ticket
	rate   stock.Rate
	delay  time.Duration // the longest delay that an owner has imposed so far
	// lease is the concurrency lease that the request is trying to acquire. The owners are asked in two passes: first
	// for this lease, then about the rate. The field is nil in the second pass.
	lease   *lease
	nodes   int // number of nodes in the cluster
	current *peers.Node
	owners  [peers.MaxFormerNodes + 1]*peers.Node // sorted by name
	next    int
	count   int // number of entries in owners
}

// findOwners fills q.owners with the nodes that must allow the request. If the key has recently moved, these include
// its former owner, until that node's counts are too old to matter. A node without peers owns all keys.
func (q *rateCheck) findOwners(c *peers.Set, now time.Duration) {
	if c != nil {
		q.addOwners(c, now)
	}
	if q.count == 0 {
		q.addOwner(onlyNode)
	}
}

var onlyNode = new(peers.Node)

func (q *rateCheck) addOwners(c *peers.Set, now time.Duration) {
	q.nodes = len(c.Nodes)
	if i := c.Owners.Pick(q.rate.Key); i >= 0 {
		q.current = c.Nodes[i]
		q.addOwner(q.current)
	}
	for i := range c.Former {
		f := &c.Former[i]
		if now-f.EndedAt > q.rate.Interval+q.rate.Tolerance+q.rate.Wait+settleTime {
			return
		}
		if i := f.Owners.Pick(q.rate.Key); i >= 0 {
			q.addOwner(f.Nodes[i])
		}
	}
}

func (q *rateCheck) addOwner(n *peers.Node) {
	i, known := slices.BinarySearchFunc(q.owners[:q.count], n.Name,
		func(o *peers.Node, name string) int { return strings.Compare(o.Name, name) })
	if !known {
		copy(q.owners[i+1:], q.owners[i:q.count])
		q.owners[i] = n
		q.count++
	}
}

// takeHere counts the request on this node.
func (q *rateCheck) takeHere(r stock.Rate) time.Duration {
	return q.noteDelay(r, q.reserve(r))
}

func (q *rateCheck) reserve(r stock.Rate) time.Duration {
	return q.thread.limiter.table.Reserve(r.Key, q.thread.Loop.Time(), r.Interval, r.Tolerance+r.Wait)
}

// noteDelay interprets a result of quota.Table.Reserve. If the request is allowed, it records any required delay in
// q.delay and returns 0. Otherwise it returns how long the client must wait before retrying.
func (q *rateCheck) noteDelay(r stock.Rate, result time.Duration) (wait time.Duration) {
	q.delay = max(q.delay, min(-result-r.Tolerance, r.Wait))
	return max(0, result)
}

// rateAtOwner returns the rate that the next owner should apply. A key may have two owners, and requests can be
// reordered on their way from one to the other. The second owner could then reject a burst that the first has allowed.
// To prevent that, it gets half an interval of extra tolerance.
func (q *rateCheck) rateAtOwner() stock.Rate {
	r := q.rate
	if q.next > 0 {
		r.Tolerance += r.Interval / 2
	}
	return r
}

// take goes through the key's owners and counts the request at each, until one rejects it. If it reaches an owner that
// must be asked over the network, it stops and returns false for `decided`.
func (q *rateCheck) take() (wait time.Duration, decided bool) {
	for ; q.next < q.count && wait == 0 && (q.lease != nil || q.rate.Interval > 0); q.next++ {
		switch n := q.owners[q.next]; {
		case n.Backend == nil && q.lease != nil:
			wait = acquireOnce(q.thread.limiter.table, &q.lease.owned, q.rate.Key, q.rate.InFlight)
		case n.Backend == nil:
			wait = q.takeHere(q.rateAtOwner())
		case q.thread.rateChecks < maxRateChecks && n.IsWorthAsking(q.thread.Loop.Now()):
			return 0, false
		default:
			wait = q.withoutAnswer(n)
		}
	}
	if wait > 0 || q.lease == nil {
		return wait, true
	}
	acquireOnce(q.thread.limiter.table, &q.lease.shared, ^q.rate.Key, 0)
	q.lease.granted = true
	q.lease, q.next = nil, 0
	return q.take()
}

// withoutAnswer handles an owner that does not answer. If it is the current owner, the request is counted against this
// node's share. A silent former owner is skipped.
func (q *rateCheck) withoutAnswer(n *peers.Node) time.Duration {
	if n != q.current {
		return 0
	}
	q.report("owner_silent")
	if q.lease != nil {
		return acquireOnce(q.thread.limiter.table, &q.lease.shared, ^q.rate.Key, (q.rate.InFlight+q.nodes-1)/q.nodes)
	}
	return q.takeHere(shareOf(q.rate, q.nodes))
}

func (q *rateCheck) report(event string) { stock.Of(&q.x.Session).Count(q.filter, event) }

// takeUnusedShare counts the request against this node's share, but only if no other recent request has used the share.
// It reports whether it did.
func (q *rateCheck) takeUnusedShare() bool {
	if q.lease != nil {
		return acquireOnce(q.thread.limiter.table, &q.lease.shared, ^q.rate.Key, 1) == 0
	}
	r := shareOf(q.rate, q.nodes)
	r.Tolerance, r.Wait = 0, 0
	return q.takeHere(r) == 0
}

// answered continues the request after the answer of another node; ok is false if there was none.
func (q *rateCheck) answered(wait time.Duration, ok bool) {
	wait = q.noteDelay(q.rateAtOwner(), wait)
	switch n := q.owners[q.next]; {
	case !ok:
		wait = q.withoutAnswer(n)
	case q.lease != nil && wait > 0:
		// This owner refused the lease, so there is nothing to release there later.
		q.lease.owners = q.lease.owners[:len(q.lease.owners)-1]
	case q.lease == nil && n == q.current:
		// Also count the request against this node's share, which becomes the limit if the owner stops answering.
		q.reserve(shareOf(q.rate, q.nodes))
	}
	q.proceed(wait)
}

// proceed handles one owner's verdict, where a wait of 0 means that the request is allowed. It then asks the next
// owner, or resumes the request once the outcome is decided.
func (q *rateCheck) proceed(wait time.Duration) {
	q.thread.rateChecks--
	q.next++
	if wait == 0 {
		decided := false
		wait, decided = q.take()
		if !decided {
			q.thread.askOwner(q)
			return
		}
	}
	q.ticket.Resume(func(x *engine.Exchange) {
		if !q.enforce(rateError(wait)) {
			x.Continue()
		}
	})
}

// rateBatch collects the requests from one turn of the loop that go to the same owner.
type rateBatch struct {
	thread *thread
	node   *peers.Node
	method string
	raw    []byte       // the records
	checks []*rateCheck // checks[i] is the request that waits for the answer to record i, or nil
	waits  []byte       // the owner's answer: one encoded wait per record; nil if there is no answer
	timer  *time.Timer  // nil if the batch has ended
}

// askOwner adds a request to the batch for its next owner.
func (t *thread) askOwner(q *rateCheck) {
	t.rateChecks++
	n := q.owners[q.next]
	if l := q.lease; l != nil {
		l.owners = append(l.owners, n)
		t.batchFor(n, methodLease).add(l.record(q.rate.InFlight), q)
		return
	}
	r := q.rateAtOwner()
	t.batchFor(n, MethodCount).add(limitRecord{r.Key, uint64(r.Interval), uint64(r.Tolerance + r.Wait)}, q)
}

// batchFor returns a batch with room for another record.
func (t *thread) batchFor(n *peers.Node, method string) *rateBatch {
	for _, b := range slices.Backward(t.rateBatches) {
		if b.node == n && b.method == method && len(b.checks) < MaxRateBatch {
			return b
		}
	}
	b := &rateBatch{thread: t, node: n, method: method}
	t.rateBatches = append(t.rateBatches, b)
	t.Loop.Later(b)
	return b
}

// limitRecord is a key with two values, whose meaning depends on the method of the message.
type limitRecord [3]uint64

// RateSize is the encoded size of a limitRecord, and waitSize that of the answer.
const RateSize, waitSize = 24, 8

func (b *rateBatch) add(r limitRecord, q *rateCheck) {
	b.checks = append(b.checks, q)
	for _, n := range r {
		b.raw = binary.BigEndian.AppendUint64(b.raw, n)
	}
}

// RunLater implements loop.Runner: it sends the batch at the end of the turn.
func (b *rateBatch) RunLater() {
	t := b.thread
	t.rateBatches = slices.DeleteFunc(t.rateBatches, func(o *rateBatch) bool { return o == b })
	// Use a Go timer, because the event loop's timers are too coarse for RateWait.
	b.timer = time.AfterFunc(t.limiter.RateWait, func() { t.Loop.Post(b.late) })
	b.node.Call(t.Thread, b.method, base64.RawURLEncoding.EncodeToString(b.raw), b.receive)
}

func (b *rateBatch) receive(answer string, ok bool) {
	raw, err := base64.RawURLEncoding.DecodeString(answer)
	if ok && err == nil && len(raw) == waitSize*len(b.checks) {
		b.waits = raw
	}
	b.thread.Loop.Post(b.finish)
}

// late runs after RateWait. It continues the requests that can proceed without the owner's answer.
func (b *rateBatch) late() {
	t := b.thread
	if b.timer == nil || b.waits != nil {
		return
	}
	b.timer = time.AfterFunc(t.limiter.OwnerSilence, func() { t.Loop.Post(b.finish) })
	for i, q := range b.checks {
		if q != nil && q.takeUnusedShare() {
			b.checks[i] = nil
			q.report("owner_late")
			q.proceed(0)
		}
	}
}

// finish passes the owner's answer to the waiting requests. It also runs when OwnerSilence expires, and the requests
// then continue without an answer.
func (b *rateBatch) finish() {
	if b.timer == nil {
		return
	}
	b.timer.Stop()
	b.timer = nil
	b.node.NoteAnswer(b.waits != nil, b.thread.Loop.Now())
	for i, q := range b.checks {
		switch {
		case q == nil:
		case b.waits == nil:
			q.answered(0, false)
		default:
			q.answered(time.Duration(binary.BigEndian.Uint64(b.waits[i*waitSize:])), true)
		}
	}
}

// MethodCount is the request method with which a node asks an owner to count requests against a rate limit.
const MethodCount = "COUNT"

var errRates = errors.New("the rates of another node are malformed")

// countForNode counts the requests of another node, and responds with the result of quota.Table.Reserve for each.
func (l *Limiter) countForNode(x *engine.Exchange, text string) {
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(raw)%RateSize != 0 || len(raw) > MaxRateBatch*RateSize {
		x.Fail(&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errRates})
		return
	}
	waits := make([]byte, 0, len(raw)/RateSize*waitSize)
	for q := range slices.Chunk(raw, RateSize) {
		r := limitRecord{binary.BigEndian.Uint64(q), binary.BigEndian.Uint64(q[8:]), binary.BigEndian.Uint64(q[16:])}
		waits = binary.BigEndian.AppendUint64(waits, uint64(l.countRecord(x, r)))
	}
	peers.Answer(x, base64.RawURLEncoding.EncodeToString(waits))
}

// shareOf returns the part of the rate that each of n nodes may use without the owner. The burst is rounded up.
func shareOf(r stock.Rate, n int) stock.Rate {
	nodes := time.Duration(max(1, n))
	burst := r.Tolerance/r.Interval + 1
	interval := r.Interval * nodes
	return stock.Rate{Key: ^r.Key, Interval: interval, Tolerance: ((burst+nodes-1)/nodes - 1) * interval, Wait: r.Wait}
}

func (l *Limiter) countRecord(x *engine.Exchange, r limitRecord) (wait time.Duration) {
	if x.Session.Request.Method == methodLease {
		return l.Leases.apply(l.table, r, x.StartedAt)
	}
	return l.table.Reserve(r[0], x.Session.Start, max(time.Duration(r[1]), 1), max(time.Duration(r[2]), 0))
}
