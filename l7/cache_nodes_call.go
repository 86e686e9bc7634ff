package l7

import (
	"time"

	"github.com/cirque-lb/lb/config"
)

// nodeCallWait is how long a message waits for the response of another node.
const nodeCallWait = time.Second

// nodeCall is the downstream of a message to another node.
type nodeCall struct {
	copySink
	answered func(*Response)
	ended    func() // called last, also without a response
}

func (c *nodeCall) sendHead(res *Response, _ bool) { c.answered(res) }

func (c *nodeCall) done() { c.ended() }

// nodeCallRoute has the time-outs of messages between nodes.
var nodeCallRoute = newOwnerRoute(&config.Route{Timeout: config.RouteTimeout{Request: 2 * nodeCallWait, Idle: nodeCallWait, Total: nodeCallWait}})

// callNode sends a message to another node.
func (t *thread) callNode(n *cacheNode, method, text string, c *nodeCall) {
	y := t.newExchange(c)
	y.register(&Request{Method: method, Scheme: "https", Host: nodesHost, Target: "/", Version: HTTP20, Header: Header{{Name: nodeField, Value: text}}})
	y.requestComplete, y.bufferFromStart = true, true
	y.setRoute(nodeCallRoute)
	y.setPool(n.backend.pool)
	y.session.Attempt = 1
	y.deadline = y.startedAt + nodeCallWait
	y.connect(n.backend)
}

// nodesHost is the host in requests between nodes that are not for a URL.
const nodesHost = "cache.invalid"
