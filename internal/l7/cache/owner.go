package cache

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// ownerFetch is the state of a fetch from another node, the owner of the key. If the owner fails, the fetch falls back
// to the backend.
type ownerFetch struct {
	node      *peers.Node // nil if the fetch uses the backend
	silent    bool        // the response head has not arrived yet
	failed    bool        // fall back to the backend when this exchange ends
	done      bool        // do not ask an owner again
	fetchedAt time.Time   // when the owner's fetch started; zero if no owner sent the response
	status    string      // the owner's Cache-Status value

	rest     bool  // the owner sent only part of the body, and the backend is being asked for the rest
	repeats  int64 // length of the part that the owner has sent, if the backend sends that part again
	repeated int64 // how many of those bytes have arrived
}

const (
	// DefaultOwnerWait is how long the owner may take to accept a connection or show a first sign of life. That sign is
	// the response, or a 102 while the owner fetches the response itself.
	DefaultOwnerWait = 100 * time.Millisecond
	// While the owner waits for a response, it sends a 102 at intervals of workEvery. The requesting node gives up if
	// it hears nothing for maxSilence * OwnerWait.
	workEvery  = 250 * time.Millisecond
	maxSilence = 10
	// ownerIdle is the longest pause allowed in a body from an owner.
	ownerIdle = 5 * time.Second
	// maxNodeKey limits the length in bytes of the key in a request to another node.
	maxNodeKey = 8 << 10
)

// newOwnerRoute returns the route for requests to owners. It allows no retries and only half of each timeout, which
// leaves the other half for the backend.
func newOwnerRoute(c *config.Route) *engine.Route {
	settings := *c
	settings.Retry = new(config.Retry)
	t := &settings.Timeout
	t.Attempt, t.Request, t.Idle = 0, t.Request/2, min(t.Idle/2, ownerIdle)
	return &engine.Route{Route: stock.Route{Route: l7.Route{Name: c.Label()}, Config: &settings}, Chain: new(engine.Chain)}
}

// selectOwner returns the node from which the response is requested, or nil for the backend.
func (f *fetch) selectOwner() *peers.Node {
	c := f.thread.cache.owners()
	if c == nil || f.cache.forNodes || f.owner.done || f.mirror != nil || f.picked != nil || f.isGuarded || f.urlEnd > maxNodeKey {
		return nil
	}
	n := c.OwnerOf(f.key[:f.urlEnd])
	if n == nil || n.Backend == nil {
		return nil
	}
	if r := n.Reachability(); r.IsAvoided() && !r.RetryDue(f.thread.Loop.Now()) {
		f.countOwner(ownerFailed)
		return nil
	}
	return n
}

// addressOwner directs the request of the fetch to the owner.
func (f *fetch) addressOwner(r *engine.Internal) {
	b := f.owner.node.Backend
	r.Route, r.Pool, r.Backend = f.cache.ownerRoute, b.Pool, b
	f.request.Header.Del(peers.Field) // in case the client sent this field itself
	q := NodeQuery{Key: f.key[:f.urlEnd], rules: f.cache.rules, identified: f.query.Identified, reload: f.query.Reload, pass: f.parent.Pass()}
	f.request.Header.Add(peers.Field, q.Encode())
	f.parsed = nil
	f.owner.silent = true
	f.thread.Loop.Set(&f.timer, f.thread.cache.OwnerWait, f)
	f.thread.fromOwners[f] = struct{}{}
}

// onOwnerKeepAlive is called for each 102 that the owner sends.
func (f *fetch) onOwnerKeepAlive() {
	f.owner.node.Reachability().Connected()
	if f.owner.silent {
		f.thread.Loop.Set(&f.timer, maxSilence*f.thread.cache.OwnerWait, f)
	}
}

var (
	errOwnerSilent  = errors.New("the node that owns the response does not respond")
	errOwnerChanged = errors.New("the response has another owner now")
)

// ownerIsLate gives up on the owner, and makes other requests avoid it for a while.
func (f *fetch) ownerIsLate() {
	f.owner.silent = false
	f.leaveAfter(ownerLate)
	f.owner.node.Reachability().ConnectFailed(f.thread.Loop.Now())
	f.x.ClientGone(errOwnerSilent)
}

// leaveFormerOwners stops a fetch from waiting for a node if that node no longer owns the response. Otherwise two nodes
// could wait for each other, because each had chosen the other as the owner.
func (t *thread) leaveFormerOwners() {
	c := t.cache.peers.Nodes()
	var waiting []*fetch
	for f := range t.fromOwners {
		if !f.owner.silent {
			continue
		}
		if c != nil {
			if n := c.OwnerOf(f.key[:f.urlEnd]); n != nil && n.Name == f.owner.node.Name {
				continue
			}
		}
		waiting = append(waiting, f)
	}
	for _, f := range waiting {
		f.owner.silent = false
		f.leaveAfter(ownerFailed)
		f.x.ClientGone(errOwnerChanged)
	}
}

// takesFromOwner reads the fields that the owner added to res. It reports false if the owner has no usable response.
func (f *fetch) takesFromOwner(res *l7.Response) bool {
	f.owner.silent = false
	f.thread.Loop.Disarm(&f.timer)
	reach := f.owner.node.Reachability()
	ageText, backend, _ := strings.Cut(res.Header.Get(peers.Field), ":")
	age, err := strconv.ParseInt(ageText, 10, 64)
	switch e := f.x.Failure; {
	case f.x.GeneratedError && e != nil && e.Failure == l7.FailedRefused:
		reach.Connected()
		f.leaveAfter(ownerRejected)
		return false
	case f.x.GeneratedError:
		f.leaveAfter(ownerFailed)
		return false
	case err != nil:
		// The field is unreadable, so the owner runs another version of lbd. Use the backend instead.
		f.leaveAfter(ownerFailed)
		f.cancel()
		return false
	}
	reach.Connected()
	fetchedAt := f.since.Add(-time.Duration(age) * time.Millisecond)
	if f.part.Length == 0 && f.cache.Store.PurgedSince(fetchedAt, f.key, f.tags(res.Header)) {
		// The response was purged after the owner fetched it, and the owner may have missed that. Use the backend.
		f.leaveAfter(ownerRejected)
		f.cancel()
		return false
	}
	if f.part.Length > 0 && !f.hasPart(res) {
		// The owner has a different version of the response. Ask the backend, which may still have our version.
		f.leaveAfter(ownerRejected)
		f.cancel()
		return false
	}
	f.countOwner(ownerServed)
	f.backend, _ = strconv.ParseUint(backend, 16, 64)
	f.owner.fetchedAt = fetchedAt
	res.Header.Del(peers.Field)
	for i := len(res.Header) - 1; i >= 0; i-- {
		if field := res.Header[i]; httpfield.EqualFold(field.Name, "cache-status") && strings.HasPrefix(field.Value, ownerName+";") {
			f.owner.status = f.copyText(field.Value)
			res.Header = slices.Delete(res.Header, i, i+1)
			break
		}
	}
	return true
}

// leaveAfter gives up on the owner, and counts r as the reason. The fetch switches to the backend later, once its
// exchange with the owner has ended.
func (f *fetch) leaveAfter(r ownerResult) {
	f.owner.failed = true
	f.countOwner(r)
}

// leaveOwner continues a fetch at the backend, because the owner has not completed it.
func (f *fetch) leaveOwner() {
	f.owner = ownerFetch{done: true, fetchedAt: f.owner.fetchedAt}
	// Drop any pending cancellation. It was meant for the exchange with the owner, which has already ended.
	f.cancelled = false
	f.reviews = f.requester() == nil
	f.request.Header = append(f.request.Header[:0], f.requestFields...)
	if f.fill != nil {
		f.requestRest()
	}
	f.begins = true
	f.schedule()
}

// requestRest asks the backend for the part of a body that the owner did not send. A backend that does not support
// ranges sends the whole body, and sendRepeated compares its beginning with the stored bytes.
func (f *fetch) requestRest() {
	switch {
	case f.part.Length > 0: // the fetch is for one slice
		f.part = httpcache.ByteRange{Offset: f.part.Offset + f.size, Length: f.part.Length - f.size}
	case f.total > f.size && f.size > 0 && f.object.Combinable(f.stored):
		f.part = httpcache.ByteRange{Offset: f.size, Length: f.total - f.size}
		f.owner.rest, f.owner.repeats = true, f.size
	default:
		f.owner.rest, f.owner.repeats = true, f.size
		return
	}
	f.request.Header = f.object.AppendFetchPart(f.request.Header[:0], &f.query, f.stored, f.part)
}

// continues is used when the owner stops in the middle of a body. It reports whether the fetch can get the rest from
// the backend.
func (f *fetch) continues() bool {
	return f.owner.node != nil && f.fill != nil && !f.bodyEnded && len(f.pending) == 0 && (f.part.Length == 0 || f.size < f.part.Length)
}

// takeRest checks the backend's response to requestRest. If the backend sends the whole body, its head must match the
// head that the owner sent, because a different version may begin with the same bytes.
func (f *fetch) takeRest(res *l7.Response) {
	now := f.thread.Loop.Time()
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: now, Received: now}
	object, reason := f.cache.policy.Store(&f.query, &response)
	same := reason == httpcache.None && f.object.SameDescription(f.stored, &object, httpcache.AppendStored(nil, res.Header, now))
	switch {
	case f.x.GeneratedError:
	case f.part.Length > 0 && f.hasPart(res) && f.mayStorePart(res, now):
		f.owner.repeats = 0
		f.count(FetchStored)
		return
	case same && (f.total < 0 || res.Length < 0 || f.total == res.Length):
		f.count(FetchStored)
		return
	}
	f.count(fetchFailed)
	f.breakOff()
}

// sendRepeated compares what the backend sends again with the stored bytes, and appends the
// rest. If the bytes differ, the backend has another version, and the readers are cut off.
func (f *fetch) sendRepeated(p []byte, end bool) {
	o := f.fill.Object()
	defer o.Release()
	for len(p) > 0 && f.owner.repeated < f.owner.repeats {
		part, _ := o.Body(f.owner.repeated)
		n := min(int64(len(p)), int64(len(part.Bytes())), f.owner.repeats-f.owner.repeated)
		same := n > 0 && bytes.Equal(part.Bytes()[:n], p[:n])
		part.Release()
		if !same {
			f.breakOff()
			return
		}
		p = p[n:]
		f.owner.repeated += n
	}
	switch {
	case f.owner.repeated == f.owner.repeats:
		f.append(p, end)
	case end:
		f.breakOff()
	}
}

// ownerResult is the result of a request to the owner of a response.
type ownerResult uint8

const (
	ownerServed   ownerResult = iota
	ownerRejected             // the owner does not store the response, does not consider itself the owner, or sent a purged response
	ownerFailed               // the connection failed or broke
	ownerLate                 // no sign of life within OwnerWait
	ownerResults
)

var ownerResultNames = [ownerResults]string{"served", "rejected", "failed", "late"}

func (f *fetch) countOwner(r ownerResult) { f.thread.Counts.owners[r].Add(1) }

// NodeQuery is what a node sends with a request to the owner of a response.
type NodeQuery struct {
	Key        []byte         // without the part that depends on Vary
	rules      string         // rules digest of the client's route, see RouteCache
	identified bool           // the client's user is known, see httpcache.Request
	reload     bool           // honour the client's Cache-Control
	pass       challenge.Pass // gives the fetch the client's lane in the pool's queue
	owned      bool           // the receiving node considers itself the owner; not sent
}

// Encode returns the value of peers.Field: flags, a colon, the rules, a dot and the key in base64. A pass follows the
// flags as "+ID+ISSUED", in hexadecimal.
func (q NodeQuery) Encode() string {
	text := make([]byte, 0, 4+len(q.rules)+base64.RawURLEncoding.EncodedLen(len(q.Key)))
	if q.identified {
		text = append(text, 'u')
	}
	if q.reload {
		text = append(text, 'r')
	}
	if q.pass.IsValid() {
		text = fmt.Appendf(text, "+%x+%x", q.pass.ID, q.pass.Issued)
	}
	text = append(append(text, ':'), q.rules...)
	return string(base64.RawURLEncoding.AppendEncode(append(text, '.'), q.Key))
}

func readNodeQuery(text string) (*NodeQuery, error) {
	flags, encoded, _ := strings.Cut(text, ".")
	flags, rules, _ := strings.Cut(flags, ":")
	key, err := base64.RawURLEncoding.DecodeString(encoded)
	if err == nil && len(key) == 0 {
		err = errors.New("no key")
	}
	flags, pass, hasPass := strings.Cut(flags, "+")
	q := &NodeQuery{Key: key, rules: rules, identified: strings.Contains(flags, "u"), reload: strings.Contains(flags, "r")}
	if hasPass && err == nil {
		_, err = fmt.Sscanf(pass, "%x+%x", &q.pass.ID, &q.pass.Issued)
	}
	return q, err
}
