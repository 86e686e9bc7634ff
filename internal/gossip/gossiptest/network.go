// Package gossiptest lets tests run a feature on several nodes without sockets, and decide when each
// node receives the values of another one.
//
//	var network gossiptest.Network
//	a, b := network.Member("a"), network.Member("b") // each is a gossip.Transport
package gossiptest

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/gossip"
)

// A Network is a cluster in memory. With the zero value, all members are alive and records arrive at once.
// Set the fields before the first use; all methods may be called concurrently.
type Network struct {
	Manual bool                               // records arrive only by Member.Fetch
	Alive  func(observer, member string) bool // whether observer sees member as alive; if nil, all are alive

	mu        sync.Mutex      // guards the fields below
	views     map[string]view // the records that each node has received, by node name
	published int
}

type view map[string]map[string]gossip.Record // by member and name

// Published returns the total size in bytes of the records written so far. Rewriting an unchanged record does not
// count.
func (n *Network) Published() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.published
}

func (n *Network) viewOf(observer string) view {
	if !n.Manual {
		observer = ""
	}
	if n.views == nil {
		n.views = map[string]view{}
	}
	if n.views[observer] == nil {
		n.views[observer] = view{}
	}
	return n.views[observer]
}

// A Member is the gossip.Transport of one node.
type Member struct {
	network *Network
	self    string
}

// Member returns the node with the given name.
func (n *Network) Member(name string) Member { return Member{n, name} }

// Publish implements gossip.Transport.
func (m Member) Publish(name string, body []byte, _ bool) error {
	if len(body) > gossip.MaxRecordSize {
		return fmt.Errorf("the record %s has %d bytes", name, len(body))
	}
	m.Inject(m.self, name, body)
	return nil
}

// Inject replaces this node's copy of any member's record. A nil body removes the copy.
func (m Member) Inject(member, name string, body []byte) {
	m.network.mu.Lock()
	defer m.network.mu.Unlock()
	v := m.network.viewOf(m.self)
	if bytes.Equal(v[member][name].Body, body) {
		return
	}
	if v[member] == nil {
		v[member] = map[string]gossip.Record{}
	}
	v[member][name] = gossip.Record{Member: member, Part: name, Body: bytes.Clone(body), Received: time.Now()}
	m.network.published += len(body)
}

// Body returns this node's copy of any member's record, or nil.
func (m Member) Body(member, name string) []byte {
	m.network.mu.Lock()
	defer m.network.mu.Unlock()
	return m.network.viewOf(m.self)[member][name].Body
}

// Records implements gossip.Transport.
func (m Member) Records(name string) (all []gossip.Record) {
	m.network.mu.Lock()
	defer m.network.mu.Unlock()
	for member, records := range m.network.viewOf(m.self) {
		if r := records[name]; r.Body != nil {
			r.Alive = m.network.Alive == nil || m.network.Alive(m.self, member)
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b gossip.Record) int { return strings.Compare(a.Member, b.Member) })
	return all
}

// Fetch gives this node the current records of a member.
func (m Member) Fetch(member string) {
	m.network.mu.Lock()
	defer m.network.mu.Unlock()
	m.network.viewOf(m.self)[member] = maps.Clone(m.network.viewOf(member)[member])
}

// Clear removes all records that this node has, as a restart does. Without Manual, all nodes lose them.
func (m Member) Clear() {
	m.network.mu.Lock()
	defer m.network.mu.Unlock()
	clear(m.network.viewOf(m.self))
}
