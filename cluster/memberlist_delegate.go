package cluster

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/hashicorp/memberlist"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// NodeMeta returns the signed metadata of this node for gossip.
func (g *gossiper) NodeMeta(limit int) []byte {
	c := g.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	meta := c.identity.seal(c.metadataContext(g.name, g.address),
		plainJSON(signedMetadata{c.sentMetadata, protocolVersion, c.identity.next(), c.identity.public()}))
	if len(meta) > limit {
		panic(fmt.Sprintf("metadata of %d bytes", len(meta))) // cannot happen, because the metadata is always far smaller than the limit
	}
	return meta
}

// metadataContext returns the context in which a node signs its metadata. The context binds the signature to the node's
// name and address.
func (c *Cluster) metadataContext(name string, at netip.AddrPort) string {
	return c.context("metadata of " + name + " at " + at.String())
}

// NotifyAlive rejects metadata unless the node that it describes has signed it. The check is needed because memberlist
// lets every node forward, and therefore forge, other nodes' metadata.
func (g *gossiper) NotifyAlive(n *memberlist.Node) error {
	err := g.cluster.verifyMetadata(n.Name, addrPort(n), n.Meta)
	// A replay does not count as a fault, because memberlist also forwards old metadata.
	if err != nil && !errors.Is(err, errReplayed) {
		g.countError(fmt.Errorf("%s at %s: %w", n.Name, addrPort(n), err))
	}
	return err
}

// verifyMetadata checks that the named node itself signed meta, and that meta is not older than the metadata already
// known.
func (c *Cluster) verifyMetadata(name string, at netip.AddrPort, meta []byte) error {
	context := c.metadataContext(name, at)
	sum := sha256.Sum256(signed(context, meta))
	if c.hasVerified(name, sum) {
		return nil
	}
	var a signedMetadata
	if err := json.Unmarshal(meta, &a); err != nil {
		return fmt.Errorf("read metadata of %s: %w", name, err)
	}
	signed := len(a.Key) > 0 && sealedBy(a.Key, context, meta)
	c.mu.Lock()
	defer c.mu.Unlock()
	id := c.identity
	switch known, pinned := id.pins[name]; {
	case name == c.view.self.Name:
		if signed && bytes.Equal(a.Key, id.public()) && a.Seq > id.seq {
			// This node sent a higher sequence number before it restarted, so its new metadata must exceed that number.
			id.raiseAbove(a.Seq)
			c.pinsChanged = true
			signal(c.gossip.dirty)
		}
		return nil
	case a.Version > 0 && a.Version < oldestVersion:
		return fmt.Errorf("version %d, but this node needs %d: %w", a.Version, oldestVersion, errVersion)
	case !signed:
		return errForged
	case pinned && bytes.Equal(known.Key, a.Key) && a.Seq < known.Seq:
		return errReplayed
	}
	before, free := id.pins[name].Key, c.freeFor(name)
	if before != nil && !bytes.Equal(before, a.Key) {
		free = c.contest(name, at)
	}
	first, err := c.pinKey(name, a.Key, free)
	if err != nil {
		return err
	}
	if first && before != nil {
		c.event("member.rekeyed", name, "the node has a new identity: it was reinstalled, or its identity file was lost")
	}
	p := id.pins[name]
	p.Seq, p.verified = a.Seq, sum
	delete(c.challenges, name)
	id.pins[name] = p
	if first {
		signal(c.wake)
	}
	return nil
}

// hasVerified reports whether metadata with this hash has been verified already. Skipping such metadata saves work,
// because every push/pull repeats the metadata of all nodes.
func (c *Cluster) hasVerified(name string, sum [sha256.Size]byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity.pins[name].verified == sum
}

// GetBroadcasts returns announcements for UDP gossip.
func (g *gossiper) GetBroadcasts(overhead, limit int) [][]byte {
	return g.queue.GetBroadcasts(overhead, limit)
}

// LocalState returns this node's seed, epochs and record IDs for a push/pull. In a large cluster, the record IDs are
// included only for a join.
func (g *gossiper) LocalState(join bool) []byte {
	c := g.cluster
	l := c.list()
	if join || !g.isLarge() {
		c.mu.Lock()
		l.From, l.Records = g.name, c.recordIDs(everyBucket)
		if join {
			l.Left = c.departed()
		}
		c.mu.Unlock()
	}
	return encode(kindList, l)
}

// MergeRemoteState handles the state that a peer sends in a push/pull (see LocalState).
func (g *gossiper) MergeRemoteState(message []byte, _ bool) {
	g.NotifyMsg(message)
}

// NotifyJoin handles a node that appears, for the first time or again.
func (g *gossiper) NotifyJoin(n *memberlist.Node) {
	g.nodes.Add(1)
	g.hear(n, api.PeerAlive)
}

// NotifyUpdate handles a node with changed metadata.
func (g *gossiper) NotifyUpdate(n *memberlist.Node) { g.hear(n, api.PeerAlive) }

// NotifyLeave handles a node that left or died.
func (g *gossiper) NotifyLeave(n *memberlist.Node) {
	g.nodes.Add(-1)
	g.hear(n, api.PeerDead)
}

// NotifyConflict handles a second node that claims a live node's name.
func (g *gossiper) NotifyConflict(old, other *memberlist.Node) {
	g.cluster.count.conflicts.Add(1)
	g.cluster.event("member.conflict", old.Name, fmt.Sprintf("%s claims the name of %s", other.Address(), old.Address()))
}

func (g *gossiper) hear(n *memberlist.Node, state api.PeerState) {
	if n.Name == g.name {
		return
	}
	var a signedMetadata
	if err := json.Unmarshal(n.Meta, &a); err != nil {
		g.countError(fmt.Errorf("read metadata of %s: %w", n.Name, err))
		return
	}
	if leaves := g.cluster.leaves(n.Name, a); leaves && state == api.PeerDead {
		state = api.PeerLeft
	}
	g.cluster.updatePeer(peer{
		Member: steering.Member{Name: n.Name, Boot: a.Boot, Address: a.Address, Weight: min(max(a.Weight, 0), maxWeight)},
		state:  state, ready: a.Ready && !a.Leaving && a.Address.IsValid(), view: a.View,
		gossip: addrPort(n),
	})
}

func addrPort(n *memberlist.Node) netip.AddrPort {
	address, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(address.Unmap(), n.Port)
}
