package cache

import (
	"bytes"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/l7"
)

// ownerName is the name of the owner's cache in the field Cache-Status.
const ownerName = "owner"

// serveNode answers another node's request from the cache. The filters before the cache have already run on that node.
//
// Only stored responses are sent, so the other node never gets this node's errors, or a response meant for one user. If
// the response cannot be stored, the request is refused, and the other node asks the backend itself.
func (ca *Cache) serveNode(x *engine.Exchange, text string) {
	x.Session.Request.Header.Del(peers.Field)
	q, err := readNodeQuery(text)
	to, known := ca.IndexOf(x.View.Snapshot).NodeRoutes[nodeRouteKey{q.keySpace(), q.rules}]
	if err != nil || !x.RequestComplete() || !known {
		// Refuse the request. This can happen briefly while the nodes run different versions or configurations.
		x.Fail(errNotStored)
		return
	}
	if c := ca.owners(); c != nil {
		n := c.OwnerOf(q.Key)
		q.owned = n != nil && n.Backend == nil
	}
	x.Assign(to.route, to.pool)
	x.UsePass(q.pass)
	r := to.cache.newReader(x)
	r.fromNode = q
	r.handle()
}

// describeToNode tells the requesting node when and where the response was fetched. It adds peers.Field with the value
// "age:backend". The age is the time from the start of the fetch to the start of this request, in milliseconds. The
// backend is the hash of its address, in hex.
func (r *Reader) describeToNode() {
	from, age := len(r.text), r.x.Session.Start.Sub(r.Body.Object.Fetched())
	r.text = append(strconv.AppendInt(r.text, max((age+time.Millisecond-1).Milliseconds(), 0), 10), ':')
	r.text = strconv.AppendUint(r.text, r.backend, 16)
	r.response.Header.Add(peers.Field, r.textFrom(from))
}

// keySpace extracts from the key the part that RouteCache.keySpace returns.
func (q *NodeQuery) keySpace() string {
	parts := bytes.SplitN(q.Key, []byte{0}, 4) // URL, pool, filter digest, and the rest of the key
	if len(parts) < 3 {
		return ""
	}
	return string(parts[1]) + "\x00" + string(parts[2])
}

// errNotStored is the error with which this node refuses a request from another node.
var errNotStored = &l7.Error{Status: 503, Reason: lb.NotCached}

// refusesNode reports whether to refuse a request from another node. Two nodes can disagree about which of them owns a
// key. If each waited for the other's fetch, they would deadlock. So a node that does not consider itself the owner
// serves only what it has already stored.
func (r *Reader) refusesNode(state cachestore.State) bool {
	q := r.fromNode
	return q != nil && !q.owned && !isStored(state)
}

// longestWait returns how long a request waits for a fetch before TimedOut is called.
//
// If the request comes from another node, longestWait also sends a 102 to show that this node is alive. It then returns
// at most workEvery, so that TimedOut can send the next 102.
func (r *Reader) longestWait() time.Duration {
	x := r.x
	longest := x.Timeout.Request
	if r.fromNode == nil {
		if r.stale != 0 && r.stored.UseOnError(r.thread.Loop.Time()) {
			return min(longest, (x.Deadline-r.thread.Loop.Now())/4*3) // leave a quarter of timeout.total for sending the stale response
		}
		return longest
	}
	x.Downstream.SendInterim(102, nil)
	return min(workEvery, longest)
}

// sendKeepAlive sends another 102 to the requesting node and keeps waiting. It reports false once timeout.request has
// elapsed, or if the request is not from a node.
func (r *Reader) sendKeepAlive() bool {
	x := r.x
	if r.fromNode == nil || r.thread.Loop.Now()-x.StartedAt >= x.Timeout.Request {
		return false
	}
	x.Await(r.longestWait())
	return true
}
