package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// A call transfers state that is too large for a gossip record from one node to another. The request and the reply
// travel over memberlist's TCP streams, so the cluster key encrypts and authenticates them.
const (
	callTimeout    = 10 * time.Second
	callQueue      = maxMembers // how many requests may wait for a handler
	handlersAtOnce = 8
	aliveEvery     = 250 * time.Millisecond
)

// callHead is the first line of a request or a reply. The body follows.
type callHead struct {
	From  string `json:"f"`
	ID    uint64 `json:"i"`
	Topic string `json:"t,omitempty"` // set only in requests
	Error string `json:"e,omitempty"` // set only in replies
}

type callMessage struct {
	callHead
	body []byte
}

func (m callMessage) encode(kind byte) []byte {
	return append(append(encode(kind, m.callHead), '\n'), m.body...)
}

// calls tracks the requests that this node has yet to answer, and its own calls that wait for a reply.
type calls struct {
	requests chan callMessage
	handlers sync.Map // func([]byte) ([]byte, error) by topic
	waiting  sync.Map // chan callMessage by ID
}

// Handle sets the function that replies to the calls of a topic. Up to 8 handlers run at once. Keep replies below a
// megabyte, because each must reach the peer within 2 s.
func (c *Cluster) Handle(topic string, reply func(request []byte) ([]byte, error)) {
	c.calls.handlers.Store(topic, reply)
}

// Call sends a request to a peer, and returns the reply of the peer's handler. It fails if the peer is unreachable or
// dies, or if no reply arrives within 10 s. The request bypasses the send queue, so that an unreachable peer cannot
// delay the epochs in that queue. The caller must limit the number of concurrent calls.
func (c *Cluster) Call(ctx context.Context, peer, topic string, request []byte) ([]byte, error) {
	id, replies := rand.Uint64(), make(chan callMessage, 1)
	c.calls.waiting.Store(id, replies)
	defer c.calls.waiting.Delete(id)
	sent := make(chan error, 1)
	if to := c.peer(peer); to.alive() {
		go func() {
			sent <- c.gossip.deliver(outboundMessage{peer, to.gossip,
				callMessage{callHead{From: c.gossip.name, ID: id, Topic: topic}, request}.encode(kindCall)})
		}()
	}
	late := time.After(callTimeout)
	for c.peer(peer).alive() {
		select {
		case m := <-replies:
			if m.Error != "" {
				return nil, fmt.Errorf("node %s: %s", peer, m.Error)
			}
			return m.body, nil
		case err := <-sent:
			if err != nil {
				return nil, fmt.Errorf("call node %s: %w", peer, err)
			}
		case <-late:
			return nil, fmt.Errorf("node %s sent no reply within %s; permit TCP between the nodes at the port of cluster.bind",
				peer, callTimeout)
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(aliveEvery):
		}
	}
	return nil, fmt.Errorf("node %s is not alive", peer)
}

func (c *Cluster) peer(name string) peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.peers[name]
}

// receiveCall passes a request to runCalls, or a reply to the Call that is waiting for it.
func (c *Cluster) receiveCall(kind byte, message []byte) error {
	head, body, _ := bytes.Cut(message, []byte{'\n'})
	m := callMessage{body: bytes.Clone(body)}
	if err := json.Unmarshal(head, &m.callHead); err != nil {
		return fmt.Errorf("read a call: %w", err)
	}
	to := c.calls.requests
	if kind == kindReply {
		caller, waits := c.calls.waiting.Load(m.ID)
		if !waits {
			return errReplayed
		}
		to = caller.(chan callMessage)
	}
	select {
	case to <- m:
	default:
		c.count.dropped.Add(1)
	}
	return nil
}

// runCalls answers requests. The replies bypass the send queue, so that a large reply cannot delay an epoch.
func (c *Cluster) runCalls(ctx context.Context) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	for range handlersAtOnce {
		handlers.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case m := <-c.calls.requests:
					if to := c.peer(m.From); to.gossip.IsValid() {
						// If the reply cannot be delivered, the caller times out.
						_ = c.gossip.deliver(outboundMessage{m.From, to.gossip, c.reply(m).encode(kindReply)})
					}
				}
			}
		})
	}
}

func (c *Cluster) reply(request callMessage) callMessage {
	m := callMessage{callHead: callHead{From: c.gossip.name, ID: request.ID}}
	err := fmt.Errorf("it has no handler for %q", request.Topic)
	if handler, ok := c.calls.handlers.Load(request.Topic); ok {
		m.body, err = handler.(func([]byte) ([]byte, error))(request.body)
	}
	if err != nil {
		m.Error = err.Error()
	}
	return m
}
