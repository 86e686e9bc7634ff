// Package gossip lets a feature share state between nodes even while most nodes are unreachable. For example, a backend
// drain must reach every node that still serves, so the drain cannot wait for an etcd quorum.
//
// Each node publishes at most one value per topic, and can read every node's latest value. Values arrive late,
// different topics may overtake each other, and intermediate values may never arrive. Each feature defines its own rule
// for combining the values of several nodes.
//
// To add a topic, declare it in topics.go:
//
//	Load = declare(Spec{Name: "load"})
//
// Then give the topic a type in the package of the feature. Any type that encoding/json accepts will do:
//
//	var loadTopic = gossip.Topic[load]{Spec: gossip.Load}
//
//	err := loadTopic.Publish(cluster, load{Connections: 12})
//	for _, m := range loadTopic.Read(cluster) { ... m.Member, m.Alive, m.Value ... }
//
// Values are not saved, so after a restart a process publishes its own values again. Package cluster signs and carries
// the bytes, and package gossiptest takes its place in tests.
package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// A Record is the unit of the transport: the bytes that a member has published under a name.
type Record = api.GossipRecord

// A Publisher replaces a record of this node. A nil body removes the record, and an unchanged body is not sent again.
type Publisher interface {
	Publish(name string, body []byte, lazy bool) error
}

// A Transport carries records between the members, as cluster.Cluster does.
type Transport interface {
	Publisher
	// Records returns every member's record with the given name, including this node's, sorted by member. The bodies
	// must not be modified.
	Records(name string) []Record
}

// A Cluster also lists its members, for a feature that waits until each member has confirmed a command.
type Cluster interface {
	Transport
	Roster() []api.Peer
}

// A Topic carries values of type T. It has no state, so its methods may be called concurrently. The exception is a
// chunked topic, whose writes the caller must serialise.
type Topic[T any] struct{ Spec }

// A Message is the last value of a member.
type Message[T any] struct {
	Member   string
	Value    T
	Alive    bool      // always true for this node; a dead member's value is still returned
	Received time.Time // on the monotonic clock of this node
	Changed  bool      // the value is new or has changed since the last read with the same Cache
}

// Publish replaces this node's value, without waiting for the network. If the value does not fit into the topic's
// chunks, Publish returns an error and the previous value stays.
func (t Topic[T]) Publish(to Publisher, value T) error {
	body, err := t.encode(value)
	if err != nil {
		return fmt.Errorf("publish in the topic %s: %w", t.Name, err)
	}
	return t.send(to, body)
}

// Withdraw removes the value of this node.
func (t Topic[T]) Withdraw(to Publisher) error { return t.send(to, nil) }

func (s Spec) send(to Publisher, body []byte) (err error) {
	chunks := slices.Collect(slices.Chunk(body, MaxRecordSize))
	for i := range s.records() {
		var chunk []byte
		if i < len(chunks) {
			chunk = chunks[i]
		}
		err = errors.Join(err, to.Publish(s.Record(i), chunk, s.Lazy))
	}
	return err
}

// Read returns the values of all members, including this node, sorted by member. It omits a value that does not decode
// as a T, or whose chunks have not all arrived. The caller owns the result.
func (t Topic[T]) Read(from Transport) []Message[T] { return t.ReadCached(from, new(Cache[T])) }

// A Cache keeps the decoded values of one topic. The zero value is empty. It is not safe for concurrent use.
type Cache[T any] struct {
	last map[string]decoded[T] // by member
}

type decoded[T any] struct {
	chunks [][]byte
	value  T
	valid  bool
}

// ReadCached is Read for frequent callers: it decodes only the values that have changed. The caller must not modify the
// maps and slices in any returned value.
func (t Topic[T]) ReadCached(from Transport, c *Cache[T]) []Message[T] {
	first := from.Records(t.Record(0))
	further := t.furtherChunks(from, first)
	all, kept := make([]Message[T], 0, len(first)), make(map[string]decoded[T], len(first))
	for _, r := range first {
		m, chunks := Message[T]{Member: r.Member, Alive: r.Alive, Received: r.Received}, [][]byte{r.Body}
		for _, next := range further[r.Member] {
			chunks = append(chunks, next.Body)
			if next.Received.After(m.Received) {
				m.Received = next.Received
			}
		}
		d := c.last[r.Member]
		m.Changed = !slices.EqualFunc(d.chunks, chunks, bytes.Equal)
		if m.Changed {
			var value T
			err := t.decode(slices.Concat(chunks...), &value)
			d = decoded[T]{slices.Clone(chunks), value, err == nil}
		}
		kept[r.Member] = d
		if d.valid {
			m.Value = d.value
			all = append(all, m)
		}
	}
	c.last = kept
	return all
}

// furtherChunks returns each member's second and later chunks. Only a full chunk can be followed by another.
func (s Spec) furtherChunks(from Transport, records []Record) map[string][]Record {
	further := map[string][]Record{}
	isFull := func(r Record) bool { return len(r.Body) == MaxRecordSize }
	for i := 1; i < s.Chunks && slices.ContainsFunc(records, isFull); i++ {
		records = from.Records(s.Record(i))
		for _, r := range records {
			further[r.Member] = append(further[r.Member], r)
		}
	}
	return further
}

// ByMember returns the values of live and dead members, keyed by member name.
func ByMember[T any](all []Message[T]) map[string]T {
	values := make(map[string]T, len(all))
	for _, m := range all {
		values[m.Member] = m.Value
	}
	return values
}
