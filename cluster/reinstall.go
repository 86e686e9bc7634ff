package cluster

import (
	"bytes"
	"time"

	"github.com/hashicorp/memberlist"
)

// A host that loses its identity and restarts at once responds to the probes for its name, so
// that name never becomes unused. The response to a probe therefore has the start of the key.
// Unlike metadata, it comes from the address of the name, and no other node forwards it.
const ackKeyBytes = 8

// AckPayload returns the content of the response to a probe.
func (g *gossip) AckPayload() []byte { return g.cluster.identity.public()[:ackKeyBytes] }

// NotifyPingComplete records since when another key than the pinned one responds for a name.
func (g *gossip) NotifyPingComplete(n *memberlist.Node, _ time.Duration, key []byte) {
	c := g.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	p, pinned := c.identity.pins[n.Name]
	switch {
	case !pinned:
		return
	case bytes.HasPrefix(p.Key, key): // older versions send none
		p.Displaced = time.Time{}
	case p.Displaced.IsZero():
		p.Displaced = time.Now()
	}
	c.identity.pins[n.Name] = p
}
