package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// A peer is alive while its kernel answers heartbeats and its event loops run, whatever memberlist reports about its
// supervisor. When the heartbeats fail, the fault may lie only in the path between this node and the peer. So this node
// sends a doubt message to the peer and to a few other peers, the witnesses. The doubted peer is dead only if no
// recipient objects.
const (
	judgeEvery = 100 * time.Millisecond
	// deadAfter is the number of rounds without an objection after which a doubted peer is dead. Rounds are counted
	// instead of time, so that a node does not declare its peers dead after it has been paused itself.
	deadAfter = 8
	// stalledAfter is a longer wait, in rounds, for cases in which a peer's death is less certain (see evidence.lost).
	// It amounts to just under 3 s. The peer's own supervisor waits about as long for stalled event loops.
	stalledAfter = 25
	witnesses    = 3 // how many other peers are asked in each round
	maxDoubted   = 8 // how many names a message may carry, so that it fits into a datagram
)

// evidence is what this node knows about whether a peer is alive. If the fields `watched` and `probed` are both false,
// there are no heartbeats to go by, and memberlist decides alone.
type evidence struct {
	reported  api.PeerState      // the peer's state according to memberlist
	watched   bool               // the peer has answered a heartbeat at some time
	probed    bool               // this node has sent heartbeats to the peer while the peer was a member
	beating   bool               // the heartbeats of the last round succeeded
	heartbeat steering.Heartbeat // what the heartbeats of the last round showed
	// excused is set if the peer's heartbeats have failed, but its supervisor has sent a message since. A running
	// supervisor can withdraw its own node, so this node does not need to remove the peer.
	excused    bool
	unattended bool // the peer was not answering gossip at the time of its last good heartbeat
	doubts     int  // rounds since the last good heartbeat or objection
	isolated   int  // consecutive rounds in which the peer's supervisor ran but answered no gossip
}

// lost reports whether the heartbeats show that the peer is dead. That normally takes deadAfter failed rounds. If the
// peer's kernel still replies, the host may just be short of CPU time, so memberlist must confirm the death.
//
// In two cases the death is less certain, and takes stalledAfter rounds. In the first, the peer has never answered a
// heartbeat, so it may just not know this node yet. In the second, the kernel still replies, and gossip was already
// failing while the peer was serving. memberlist's confirmation then proves nothing.
func (e evidence) lost() bool {
	if (!e.watched || e.unattended && !e.heartbeat.Silent) && e.doubts < stalledAfter {
		return false
	}
	return e.doubts >= deadAfter && (e.heartbeat.Silent || e.reported != api.PeerAlive)
}

func (e evidence) verdict() api.PeerState {
	switch {
	case e.reported == api.PeerLeft:
		return api.PeerLeft
	case e.lost():
		return api.PeerDead
	case (e.watched || e.probed) && e.reported == api.PeerDead:
		return api.PeerUnresponsive
	}
	return e.reported
}

// afterRound returns the evidence after one more round of heartbeats. If inMajority is set, this node may remove an
// isolated peer.
func (e evidence) afterRound(p steering.Heartbeat, inMajority bool) evidence {
	gossips := e.reported == api.PeerAlive
	if p.Supervised && !gossips {
		e.isolated = min(e.isolated+1, isolatedAfter)
	} else if !e.isIsolated() {
		e.isolated = 0
	}
	// If the peer's kernel has just stopped replying, the host may have crashed. An earlier message from its supervisor
	// no longer proves that the peer is alive.
	if p.Silent && !e.heartbeat.Silent {
		e.excused = false
	}
	e.heartbeat, e.beating = p, p.Serving && !(e.isIsolated() && inMajority)
	if e.beating {
		e.watched, e.excused, e.unattended, e.doubts = true, false, !gossips, 0
	} else if e.watched && !(e.excused && gossips) || e.probed && !gossips {
		e.doubts = min(e.doubts+1, stalledAfter)
	}
	return e
}

// afterObjection returns the evidence after some node has replied that the peer is alive. The count of doubts goes back
// to zero. If the reply came from the peer itself, counting is also suspended (see the excused field). It resumes when
// the peer's heartbeats recover, when its kernel stops replying, or when memberlist declares it dead.
func (e evidence) afterObjection(byPeer bool) evidence {
	e.doubts = 0
	if byPeer {
		e.excused, e.isolated = !e.beating, 0
	}
	return e
}

// afterReport records the peer's state according to memberlist. If that state changes to alive, the peer must have sent
// a message itself, and the message counts as an objection by the peer.
func (e evidence) afterReport(state api.PeerState) evidence {
	if state == api.PeerAlive && e.reported != api.PeerAlive {
		e = e.afterObjection(true)
	}
	e.reported = state
	return e
}

// doubted reports whether this node should now ask other nodes if the peer is alive. There are two reasons to ask. One
// is that the peer's heartbeats are failing. The other is that the peer is about to count as isolated, although the
// cause might just be a saturated link. Once both this node and memberlist consider the peer dead, the asking stops.
func (e evidence) doubted() bool {
	return (e.doubts > 0 || e.isolated > isolatedAfter/2 && !e.isIsolated()) && (e.reported == api.PeerAlive || e.verdict().Serves())
}

// doubt is a message that names the peers that do not answer the sender's heartbeats. The reply, called an objection,
// has the same form and lists which of the named peers are alive.
type doubt struct {
	From  string   `json:"f"`
	Names []string `json:"n"`
}

func (c *Cluster) runLiveness(ctx context.Context) {
	if c.options.Heartbeats == nil {
		return
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(judgeEvery):
		}
		for _, l := range c.judge(c.options.Heartbeats()) {
			c.gossip.sendDatagram(l)
		}
	}
}

// judge updates the peers' states from one round of heartbeats, and returns the doubt messages to send.
func (c *Cluster) judge(heartbeats map[netip.Addr]steering.Heartbeat) []outboundMessage {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Heartbeats identify an address, not a node. If a host returns under a new name, its heartbeats must not keep the
	// old name alive.
	taken := map[netip.Addr]bool{}
	for _, p := range c.view.peers {
		if p.reported == api.PeerAlive {
			taken[p.Address] = true
		}
	}
	inMajority := c.view.isMajority(peer.alive, true)
	for _, p := range c.view.peers {
		pulse, probed := heartbeats[p.Address.Unmap()]
		if !probed && time.Since(c.opened) < appearWithin {
			// It is too early to judge the peer. This supervisor has only just started, and sends no heartbeats until
			// it has written the forwarding table.
			continue
		}
		if p.reported != api.PeerAlive && taken[p.Address] {
			pulse = steering.Heartbeat{}
		}
		_, isListed := find(c.view.current().Members, p.Name)
		p.probed = p.probed || probed && (isListed || p.reported == api.PeerAlive)
		p.evidence = p.afterRound(pulse, inMajority)
		c.setPeerLocked(p)
	}
	c.view.updateExcluded()
	return c.view.doubts()
}

// doubts returns the messages to send in one round. Go's random map order selects different witnesses each time.
func (v *view) doubts() (letters []outboundMessage) {
	var names []string
	var asked []peer
	ask := func(p peer, about ...string) {
		letters = append(letters, outboundMessage{p.Name, p.gossip, encode(kindDoubt, doubt{v.self.Name, about})})
	}
	for _, p := range v.peers {
		if p.doubted() {
			names = append(names, p.Name)
			ask(p, p.Name)
		} else if p.alive() && len(asked) < witnesses {
			asked = append(asked, p)
		}
	}
	for some := range slices.Chunk(names, maxDoubted) {
		for _, p := range asked {
			ask(p, some...)
		}
	}
	return letters
}

// receiveDoubt handles a doubt or an objection.
func (c *Cluster) receiveDoubt(kind byte, body []byte) error {
	var d doubt
	if err := json.Unmarshal(body, &d); err != nil {
		return fmt.Errorf("read a doubt: %w", err)
	}
	if len(d.Names) > maxDoubted {
		return fmt.Errorf("read a view mismatch about %d nodes: %w", len(d.Names), errOversized)
	}
	if kind == kindObjection {
		c.acceptObjection(d)
	} else if to, living := c.peer(d.From), c.objectTo(d); len(living.Names) > 0 && to.gossip.IsValid() {
		c.gossip.sendDatagram(outboundMessage{to.Name, to.gossip, encode(kindObjection, living)})
	}
	return nil
}

// objectTo returns the peers named in d that this node knows to be alive. The node relies only on its own heartbeats,
// never on objections, so that two nodes cannot keep a dead peer alive by quoting each other.
func (c *Cluster) objectTo(d doubt) doubt {
	self := c.gossip.name
	return doubt{self, slices.DeleteFunc(d.Names, func(name string) bool { return name != self && !c.peer(name).beating })}
}

func (c *Cluster) acceptObjection(d doubt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range d.Names {
		if p, known := c.view.peers[name]; known {
			p.evidence = p.afterObjection(name == d.From)
			c.setPeerLocked(p)
		}
	}
}

// setPeerLocked stores a peer with the state that follows from its evidence.
func (c *Cluster) setPeerLocked(p peer) {
	old := c.view.peers[p.Name]
	p.state, p.since = p.verdict(), time.Now()
	c.view.updatePeer(p)
	if p.saved() != old.saved() {
		signal(c.stateUnsaved)
	}
	if p.state == old.state {
		return
	}
	c.event("member."+string(p.state), p.Name, p.gossip.String())
	if old.state.Unreachable() && p.alive() {
		c.gossip.welcomeBack(p, c.view.current())
	}
	signal(c.changed)
	signal(c.wake)
}
