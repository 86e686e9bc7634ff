package peers

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/engine"
)

// NodeCallWait is how long a message waits for the response of another node.
const NodeCallWait = time.Second

// nodesHost is the host in requests between nodes that are not for a URL.
const nodesHost = "cache.invalid"

// NodeField is the field of requests and responses between nodes that has their content.
const NodeField = "cirque-cache"

// nodeCallRoute has the time-outs of messages between nodes.
var nodeCallRoute = &engine.BuiltRoute{Route: l7.Route{Name: "route:0", Config: &config.Route{
	Timeout: config.RouteTimeout{Request: NodeCallWait, Idle: NodeCallWait / 2, Total: NodeCallWait},
}}}

// Call sends a message to another node, whose handler for the method gets text. done gets the text of the answer, or
// ok false after a failure or NodeCallWait. It may run before call returns.
func (n *PeerNode) Call(t *engine.Thread, method, text string, done func(answer string, ok bool)) {
	req := &l7.Request{Method: method, Scheme: "https", Host: nodesHost, Target: "/", Version: l7.HTTP20}
	req.Header.Add(NodeField, text)
	t.Start(&nodeCall{then: done}, &engine.InternalRequest{
		Kind: engine.KindPeerCall, Request: req, Route: nodeCallRoute, Pool: n.Backend.Pool, Backend: n.Backend,
		Deadline: t.Loop.Now() + NodeCallWait,
	})
}

// AnswerPeer responds to a message with a text, which may be empty.
func AnswerPeer(x *engine.Exchange, text string) {
	res := &l7.Response{Status: 204}
	if text != "" {
		res.Header.Add(NodeField, text)
	}
	x.Respond(res)
}

// nodeCall is the downstream of a message to another node.
type nodeCall struct {
	engine.Discard
	then   func(answer string, ok bool)
	answer string
	ok     bool
}

func (c *nodeCall) SendHead(res *l7.Response, _ bool) {
	c.answer, c.ok = strings.Clone(res.Header.Get(NodeField)), res.Status == 204
}

func (c *nodeCall) Done() { c.then(c.answer, c.ok) }
