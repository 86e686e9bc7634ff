package l7

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// A filter with the function Rate limits the requests to all nodes of the cluster together. As in
// the shared cache, the key of a request selects its owner among the nodes. Only the owner counts:
//
//	client ── limitRate ── rateBatch ══ TLS ══ countForNode ── quota.Table of the owner
//
// If the owner does not answer within rateWait, the node counts the request in its own share of the
// rate. A busy owner is late as well, and it may have given the whole rate to others. So until
// ownerSilence, only a request that finds the share unused continues, and the others wait. A late owner
// then causes no wrong rejection, and at most one further request of a burst on each node.
//
// The nodes notice a change of the members at different times. So for some time after it, the
// former and the new owner of a key must both allow a request. They are asked in the order of their
// names: one of them counts the requests of all nodes, and no request uses up the count of one owner
// while another request does so at the other.

const (
	// rateWait is the time after which an owner is late.
	rateWait = 5 * time.Millisecond
	// ownerSilence is the further time after which no request waits for its answer.
	ownerSilence = 200 * time.Millisecond
	// maxRateBatch is the number of requests that one message to an owner counts.
	maxRateBatch = 128
	// maxRateChecks is how many requests of a thread wait for owners. Others use the share.
	maxRateChecks = 8192
	// maxLateBatches in a row make a node use the share at once, until the owner is tried again.
	maxLateBatches = 3
	// settleTime is how long the nodes may disagree about the members.
	settleTime = 3 * time.Second
	// maxFormerNodes is how many changes of the members within that time are followed.
	maxFormerNodes = 4
)

// countsInCluster reports whether a filter of the route needs other nodes.
func (r *builtRoute) countsInCluster() bool {
	return slices.ContainsFunc(r.chain.filters, func(f builtFilter) bool { return f.Rate != nil })
}

// formerNodes are the nodes before a change.
type formerNodes struct {
	nodes   []*cacheNode
	owners  *balance.Rendezvous
	endedAt time.Duration // loop time of the change
}

// formerNodes returns the nodes before the changes from old to c.
func (c *cacheNodes) formerNodes(old *cacheNodes, now time.Duration) []formerNodes {
	if old == nil { // the worker has just started
		return nil
	}
	former := []formerNodes{{old.nodes, old.owners, now}}
	if len(old.nodes) <= 1 { // this node joins the others, which have counted without it
		former = append(former, c.others(now))
	}
	former = append(former, old.former...)
	return former[:min(len(former), maxFormerNodes)]
}

func (c *cacheNodes) others(now time.Duration) formerNodes {
	f := formerNodes{endedAt: now}
	var candidates []balance.Candidate
	for i, n := range c.nodes {
		if n.backend != nil {
			f.nodes = append(f.nodes, n)
			candidates = append(candidates, balance.Candidate{Name: n.name, Weight: c.sharing.Nodes[i].Weight})
		}
	}
	f.owners = balance.NewRendezvous(candidates)
	return f
}

// rateCheck is the way of a request through the owners of its key.
type rateCheck struct {
	x       *exchange
	filter  int // its index, and its position in the chain
	at      int
	rate    Rate
	lease   *lease // that the owners have to grant before they count the rate; nil: they count the rate
	nodes   int    // in the cluster
	current *cacheNode
	owners  [maxFormerNodes + 1]*cacheNode // by name
	next    int
	count   int // of owners
}

// findOwners sets the owners of the key. Those before a change count as long as requests from
// before it matter. A node without others owns all keys.
func (q *rateCheck) findOwners(c *cacheNodes, now time.Duration) {
	if c != nil {
		q.addOwners(c, now)
	}
	if q.count == 0 {
		q.addOwner(onlyNode)
	}
}

var onlyNode = new(cacheNode)

func (q *rateCheck) addOwners(c *cacheNodes, now time.Duration) {
	q.nodes = len(c.nodes)
	if i := c.owners.Pick(q.rate.Key); i >= 0 {
		q.current = c.nodes[i]
		q.addOwner(q.current)
	}
	for i := range c.former {
		f := &c.former[i]
		if now-f.endedAt > q.rate.Interval+q.rate.Tolerance+settleTime {
			return
		}
		if i := f.owners.Pick(q.rate.Key); i >= 0 {
			q.addOwner(f.nodes[i])
		}
	}
}

func (q *rateCheck) addOwner(n *cacheNode) {
	i, known := slices.BinarySearchFunc(q.owners[:q.count], n.name, func(o *cacheNode, name string) int { return strings.Compare(o.name, name) })
	if !known {
		copy(q.owners[i+1:], q.owners[i:q.count])
		q.owners[i] = n
		q.count++
	}
}

// limitRate runs the Rate phase of filter i. It reports whether the request waits for another node,
// or has ended.
func (x *exchange) limitRate(i, k int) bool {
	f, t := &x.chain.filters[i], x.thread
	rate, err := x.callRate(f)
	if err != nil {
		x.afterRequestPhase(i, nil, err)
		return true
	}
	q := rateCheck{x: x, filter: i, at: k, rate: rate}
	q.findOwners(t.proxy.cacheNodes.Load(), t.loop.Now())
	if rate.InFlight > 0 {
		q.lease = x.newLease(rate.Key)
	}
	wait, decided := q.take()
	if decided {
		return !x.afterRequestPhase(i, nil, rateError(wait))
	}
	waiting := q
	x.suspended, x.cancelPhase = true, func() {}
	x.pauseBothSides()
	t.askOwner(&waiting)
	return true
}

func rateError(wait time.Duration) error {
	if wait == 0 {
		return nil
	}
	return &Error{Status: 429, Source: FromClient, Reason: lb.RateLimited, RetryAfter: wait}
}

// takeHere counts the request on this node.
func (q *rateCheck) takeHere(r Rate) time.Duration {
	return q.x.thread.proxy.limits.TakeSoon(r.Key, q.x.thread.loop.Time(), r.Interval, r.Tolerance)
}

// rateAtOwner returns the rate that the next owner applies. Requests reach a second owner in another
// order. With half an interval more, it allows all of a burst that the first one has allowed.
func (q *rateCheck) rateAtOwner() Rate {
	r := q.rate
	if q.next > 0 {
		r.Tolerance += r.Interval / 2
	}
	return r
}

// take counts the request at its owners until one rejects it. decided is false if the next owner is
// another node, which has to be asked.
func (q *rateCheck) take() (wait time.Duration, decided bool) {
	for ; q.next < q.count && wait == 0 && (q.lease != nil || q.rate.Interval > 0); q.next++ {
		switch n := q.owners[q.next]; {
		case n.backend == nil && q.lease != nil:
			wait = acquireOnce(q.x.thread.proxy.limits, &q.lease.owned, q.rate.Key, q.rate.InFlight)
		case n.backend == nil:
			wait = q.takeHere(q.rateAtOwner())
		case q.x.thread.rateChecks < maxRateChecks && n.isWorthAsking(q.x.thread.loop.Now()):
			return 0, false
		default:
			wait = q.withoutAnswer(n)
		}
	}
	if wait > 0 || q.lease == nil {
		return wait, true
	}
	acquireOnce(q.x.thread.proxy.limits, &q.lease.shared, ^q.rate.Key, 0)
	q.lease.granted = true
	q.lease, q.next = nil, 0
	return q.take()
}

// withoutAnswer counts the request in the share of this node if the owner of its key is silent. A
// former owner is not necessary.
func (q *rateCheck) withoutAnswer(n *cacheNode) time.Duration {
	if n != q.current {
		return 0
	}
	q.report("owner_silent")
	if q.lease != nil {
		return acquireOnce(q.x.thread.proxy.limits, &q.lease.shared, ^q.rate.Key, (q.rate.InFlight+q.nodes-1)/q.nodes)
	}
	return q.takeHere(shareOf(q.rate, q.nodes))
}

func (q *rateCheck) report(event string) { q.x.session.Count(q.x.chain.filters[q.filter].Name, event) }

// takeUnusedShare counts the request in the share of this node, if that has no other recent request.
func (q *rateCheck) takeUnusedShare() bool {
	if q.lease != nil {
		return acquireOnce(q.x.thread.proxy.limits, &q.lease.shared, ^q.rate.Key, 1) == 0
	}
	r := shareOf(q.rate, q.nodes)
	r.Tolerance = 0
	return q.takeHere(r) == 0
}

// answered continues the request after the answer of another node; ok is false if there was none.
func (q *rateCheck) answered(wait time.Duration, ok bool) {
	switch n := q.owners[q.next]; {
	case !ok:
		wait = q.withoutAnswer(n)
	case q.lease != nil && wait > 0:
		q.lease.owners = q.lease.owners[:len(q.lease.owners)-1] // this owner needs no release
	case q.lease == nil && n == q.current:
		q.takeHere(shareOf(q.rate, q.nodes)) // so that the share is used up if the owner is late or dies now
	}
	q.proceed(wait)
}

// proceed continues a waiting request with the result for its next owner.
func (q *rateCheck) proceed(wait time.Duration) {
	q.x.thread.rateChecks--
	q.next++
	if wait == 0 {
		decided := false
		if wait, decided = q.take(); !decided {
			q.x.thread.askOwner(q)
			return
		}
	}
	x := q.x
	x.resume(nil, rateError(wait), func(_ *Response, err error) {
		if x.afterRequestPhase(q.filter, nil, err) {
			x.requestPhases(q.at + 1)
		}
	})
}

// rateBatch has the requests of one turn of the loop that the same node counts.
type rateBatch struct {
	thread *thread
	node   *cacheNode
	method string
	raw    []byte       // the records
	checks []*rateCheck // for each record; nil: no request waits for it
	waits  []byte       // the answer; nil: there is none
	timer  *time.Timer  // nil: the batch has ended
}

// isWorthAsking reports whether the node answers, or is due for another try.
func (n *cacheNode) isWorthAsking(now time.Duration) bool {
	r := &n.backend.endpoint.reachability
	return !r.isAvoided() || r.retryDue(now)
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
	t.batchFor(n, methodCount).add(limitRecord{r.Key, uint64(r.Interval), uint64(r.Tolerance)}, q)
}

// batchFor returns a batch with room for another record.
func (t *thread) batchFor(n *cacheNode, method string) *rateBatch {
	for _, b := range slices.Backward(t.rateBatches) {
		if b.node == n && b.method == method && len(b.checks) < maxRateBatch {
			return b
		}
	}
	b := &rateBatch{thread: t, node: n, method: method}
	t.rateBatches = append(t.rateBatches, b)
	t.loop.Later(b)
	return b
}

// limitRecord is a key with two values, whose meaning depends on the method of the message.
type limitRecord [3]uint64

// rateSize is the encoded size of a limitRecord, and waitSize that of the answer.
const rateSize, waitSize = 24, 8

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
	// The timers of the loop are too coarse.
	b.timer = time.AfterFunc(t.proxy.rateWait, func() { t.loop.Post(b.late) })
	t.callNode(b.node, b.method, base64.RawURLEncoding.EncodeToString(b.raw), &nodeCall{copySink{t}, b.receive, func() { t.loop.Post(b.finish) }})
}

func (b *rateBatch) receive(res *Response) {
	raw, err := base64.RawURLEncoding.DecodeString(res.Header.Get(nodeField))
	if res.Status == 204 && err == nil && len(raw) == waitSize*len(b.checks) {
		b.waits = raw
	}
}

// late continues the requests that need no answer after rateWait.
func (b *rateBatch) late() {
	t := b.thread
	if b.timer == nil || b.waits != nil {
		return
	}
	b.timer = time.AfterFunc(t.proxy.ownerSilence, func() { t.loop.Post(b.finish) })
	for i, q := range b.checks {
		if q != nil && q.takeUnusedShare() {
			b.checks[i] = nil
			q.report("owner_late")
			q.proceed(0)
		}
	}
}

// finish continues the requests with the answer, or without one after ownerSilence.
func (b *rateBatch) finish() {
	if b.timer == nil {
		return
	}
	b.timer.Stop()
	b.timer = nil
	b.node.noteAnswer(b.waits != nil, b.thread.loop.Now())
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

// noteAnswer avoids a node that has not answered several times in a row.
func (n *cacheNode) noteAnswer(ok bool, now time.Duration) {
	switch r := &n.backend.endpoint.reachability; {
	case ok:
		n.late.Store(0)
		r.connected()
	case n.late.Add(1) >= maxLateBatches:
		r.connectFailed(now)
	}
}

// methodCount is the method of requests by which a node asks the owner of keys to count.
const methodCount = "COUNT"

var errRates = errors.New("the rates of another node are malformed")

// countForNode counts the requests of another node, and responds with the time that each has to wait.
func (x *exchange) countForNode(text string) {
	x.setRoute(nodeCallRoute)
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(raw)%rateSize != 0 || len(raw) > maxRateBatch*rateSize {
		x.fail(&Error{Status: 400, Source: FromClient, Reason: lb.BadRequest, Err: errRates})
		return
	}
	waits := make([]byte, 0, len(raw)/rateSize*waitSize)
	for q := range slices.Chunk(raw, rateSize) {
		r := limitRecord{binary.BigEndian.Uint64(q), binary.BigEndian.Uint64(q[8:]), binary.BigEndian.Uint64(q[16:])}
		waits = binary.BigEndian.AppendUint64(waits, uint64(x.countRecord(r)))
	}
	x.respond(&Response{Status: 204, Header: Header{{Name: nodeField, Value: base64.RawURLEncoding.EncodeToString(waits)}}})
}

func (x *exchange) countRecord(r limitRecord) (wait time.Duration) {
	p := x.thread.proxy
	if x.session.Request.Method == methodLease {
		return p.leases.apply(p.limits, r, x.startedAt)
	}
	return p.limits.TakeSoon(r[0], x.session.Start, max(time.Duration(r[1]), 1), max(time.Duration(r[2]), 0))
}

// shareOf returns the part of the rate that each of n nodes may use without the owner. The number of
// requests at once is rounded up.
func shareOf(r Rate, n int) Rate {
	nodes := time.Duration(max(1, n))
	burst := r.Tolerance/r.Interval + 1
	interval := r.Interval * nodes
	return Rate{Key: ^r.Key, Interval: interval, Tolerance: ((burst+nodes-1)/nodes - 1) * interval}
}
