package l7

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/cachestore"
)

// A request that changes something removes stored responses also from the other nodes that share
// the cache. (The supervisors execute the purges of operators on each node.) A copy that a node
// makes while the purge spreads does not survive it, see cachestore.Fill.Copied and Proxy.invalidate.

// nodePurgeWait is how long a purge waits for another node.
const nodePurgeWait = time.Second

// nodePurge is a purge as one node sends it to another.
type nodePurge struct {
	cachestore.Purge
	// IfStored avoids a purge of a URL without a stored response. Every successful POST may
	// send one, and each purge costs the readers of all objects a comparison.
	IfStored bool
}

// sharesPurges reports whether a request that changes something sends purges to other nodes.
// It waits for them off the loop, so they must not take all places of maxBlocking.
func (p *Proxy) sharesPurges() bool {
	c := p.cacheOwners()
	return c != nil && len(c.nodes) > 1 && p.blocking.Load() < maxBlocking/2
}

const methodPurge = "PURGE"

// purgeNodes removes responses from the other nodes, and reports whether one of them executed the
// purge. The error names those that did not confirm it.
func (p *Proxy) purgeNodes(ctx context.Context, purge nodePurge) (bool, error) {
	c := p.cacheOwners()
	if c == nil {
		return false, nil
	}
	text, err := json.Marshal(purge)
	if err != nil {
		return false, fmt.Errorf("encode a purge: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, nodePurgeWait)
	defer cancel()
	t := p.threads[rand.IntN(len(p.threads))]
	waiting := map[string]bool{}
	confirmed := make(chan string, len(c.nodes))
	var executed atomic.Bool
	for _, n := range c.nodes {
		if n.backend != nil {
			waiting[n.name] = true
			confirm := func(res *Response) {
				if res.Header.Has(nodeField) {
					executed.Store(true)
				}
				if res.Status == 204 {
					confirmed <- n.name
				}
			}
			t.loop.Post(func() {
				t.callNode(n, methodPurge, base64.RawURLEncoding.EncodeToString(text), &nodeCall{copySink{t}, confirm, func() {}})
			})
		}
	}
	for len(waiting) > 0 {
		select {
		case name := <-confirmed:
			delete(waiting, name)
		case <-ctx.Done():
			return executed.Load(), fmt.Errorf("removed here, but not on %s", strings.Join(slices.Sorted(maps.Keys(waiting)), ", "))
		}
	}
	return executed.Load(), nil
}

// nodeCall is the downstream of a message to another node.
type nodeCall struct {
	copySink
	answered func(*Response)
	ended    func() // called last, also without a response
}

func (c *nodeCall) sendHead(res *Response, _ bool) { c.answered(res) }

func (c *nodeCall) done() { c.ended() }

// nodeCallRoute has the time-outs of messages between nodes.
var nodeCallRoute = newOwnerRoute(&config.Route{Timeout: config.RouteTimeout{Request: 2 * nodePurgeWait, Idle: nodePurgeWait, Total: nodePurgeWait}})

// callNode sends a message to another node.
func (t *thread) callNode(n *cacheNode, method, text string, c *nodeCall) {
	y := t.newExchange(c)
	y.register(&Request{Method: method, Scheme: "https", Host: nodesHost, Target: "/", Version: HTTP20, Header: Header{{Name: nodeField, Value: text}}})
	y.requestComplete, y.bufferFromStart = true, true
	y.session.Route, y.session.Pool, y.session.Attempt = nodeCallRoute, n.backend.pool, 1
	y.deadline = y.startedAt + nodePurgeWait
	y.connect(n.backend)
}

// nodesHost is the host in requests between nodes that are not for a URL.
const nodesHost = "cache.invalid"

// purgeForNode executes the purge of another node.
func (x *exchange) purgeForNode(text string) {
	var purge nodePurge
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		err = json.Unmarshal(raw, &purge)
	}
	if err != nil {
		x.fail(&Error{Status: 400, Source: FromClient, Reason: lb.BadRequest, Err: fmt.Errorf("read the purge of a node: %w", err)})
		return
	}
	x.session.Route = nodeCallRoute
	p := x.thread.proxy
	store, err := p.cache.existing()
	if err == nil && (store == nil || purge.IfStored && !x.view.stores(store, []byte(purge.Text), x.thread.loop.Time())) {
		x.respond(&Response{Status: 204})
		return
	}
	x.offload(func() (*Response, error) {
		return &Response{Status: 204, Header: Header{{Name: nodeField, Value: "executed"}}}, errors.Join(err, p.cache.purge(x.session.ctx, purge.Purge, false))
	}, func(res *Response, err error) {
		if err != nil {
			x.fail(&Error{Status: 500, Reason: lb.InternalError, Err: err})
			return
		}
		x.respond(res)
	})
}
