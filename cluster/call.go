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

// A call carries state that is too large for records from one node to another. Request and reply are
// letters, so the key of the cluster encrypts and authenticates them.
const (
	callTimeout    = 10 * time.Second
	callQueue      = maxMember // requests that wait for their handler
	handlersAtOnce = 8
	aliveEvery     = 250 * time.Millisecond
)

// callHead is the first line of a request or a reply. The body follows.
type callHead struct {
	From  string `json:"f"`
	ID    uint64 `json:"i"`
	Topic string `json:"t,omitempty"` // of a request
	Error string `json:"e,omitempty"` // of a reply
}

type callMessage struct {
	callHead
	body []byte
}

func (m callMessage) encode(kind byte) []byte {
	return append(append(encode(kind, m.callHead), '\n'), m.body...)
}

// calls has the calls in progress.
type calls struct {
	requests chan callMessage
	handlers sync.Map // func([]byte) ([]byte, error) by topic
	waiting  sync.Map // chan callMessage by ID
}

// Handle sets the function that replies to the calls of a topic. Up to 8 handlers run at once. A peer
// must receive a reply within 2 s, so keep it below a megabyte.
func (c *Cluster) Handle(topic string, reply func(request []byte) ([]byte, error)) {
	c.calls.handlers.Store(topic, reply)
}

// Call sends a request to a peer, and returns the reply of its handler. It fails if the peer is unreachable or dies, and after 10 s.
// It sends the request itself, so that an unreachable peer delays no epoch. The caller bounds the concurrent calls.
func (c *Cluster) Call(ctx context.Context, peer, topic string, request []byte) ([]byte, error) {
	id, replies := rand.Uint64(), make(chan callMessage, 1)
	c.calls.waiting.Store(id, replies)
	defer c.calls.waiting.Delete(id)
	sent := make(chan error, 1)
	if to := c.peer(peer); to.alive() {
		go func() {
			sent <- c.gossip.deliver(letter{peer, to.gossip, callMessage{callHead{From: c.gossip.name, ID: id, Topic: topic}, request}.encode(kindCall)})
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
			return nil, fmt.Errorf("node %s sent no reply within %s; permit TCP between the nodes at the port of cluster.bind", peer, callTimeout)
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

// receiveCall passes a request to runCalls, or a reply to its caller.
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

// runCalls replies to requests. It sends the replies itself, so that large ones delay no epoch.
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
						_ = c.gossip.deliver(letter{m.From, to.gossip, c.reply(m).encode(kindReply)}) // the call times out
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
