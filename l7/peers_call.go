package l7

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb/config"
)

// nodeCallWait is how long a message waits for the response of another node.
const nodeCallWait = time.Second

// nodesHost is the host in requests between nodes that are not for a URL.
const nodesHost = "cache.invalid"

// nodeField is the field of requests and responses between nodes that has their content.
const nodeField = "cirque-cache"

// nodeCallRoute has the time-outs of messages between nodes.
var nodeCallRoute = &builtRoute{Route: Route{Name: "route:0", Config: &config.Route{
	Timeout: config.RouteTimeout{Request: nodeCallWait, Idle: nodeCallWait / 2, Total: nodeCallWait},
}}}

// call sends a message to another node, whose handler for the method gets text. done gets the text of the answer, or
// ok false after a failure or nodeCallWait. It may run before call returns.
func (n *peerNode) call(t *thread, method, text string, done func(answer string, ok bool)) {
	req := &Request{Method: method, Scheme: "https", Host: nodesHost, Target: "/", Version: HTTP20}
	req.Header.Add(nodeField, text)
	t.start(&nodeCall{then: done}, &internalRequest{
		Kind: kindPeerCall, Request: req, Route: nodeCallRoute, Pool: n.backend.pool, Backend: n.backend,
		Deadline: t.loop.Now() + nodeCallWait,
	})
}

// answerPeer responds to a message with a text, which may be empty.
func answerPeer(x *exchange, text string) {
	res := &Response{Status: 204}
	if text != "" {
		res.Header.Add(nodeField, text)
	}
	x.respond(res)
}

// nodeCall is the downstream of a message to another node.
type nodeCall struct {
	discard
	then   func(answer string, ok bool)
	answer string
	ok     bool
}

func (c *nodeCall) sendHead(res *Response, _ bool) {
	c.answer, c.ok = strings.Clone(res.Header.Get(nodeField)), res.Status == 204
}

func (c *nodeCall) done() { c.then(c.answer, c.ok) }
