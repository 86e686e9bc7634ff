package cluster

import (
	"net/netip"
	"time"
)

// Suppose that a host is reinstalled, and gets a new signing key, before its peers notice that it was down. The new
// installation answers their probes, so the old installation would seem alive for ever and never release the node name.
//
// To prevent this, a peer sends challenges when a live node's name and address appear with a new key. If the old
// installation is still there, it replies with fresh metadata, signed with the old key.

// maxChallenges is how many challenges must go unanswered before a new key may take over a node name. runCompare sends
// one challenge in each round.
const maxChallenges = 10

// contest is called when the node at the given address claims a name that is tied to another key. It returns how long
// the name's owner has been gone. If the owner still seems alive at that same address, contest starts the challenges
// and returns 0. After maxChallenges go unanswered, it returns c.reclaim, which releases the name. The caller holds mu.
func (c *Cluster) contest(name string, at netip.AddrPort) (free time.Duration) {
	p, known := c.view.peers[name]
	if !known || !p.alive() || p.gossip != at {
		return c.freeFor(name)
	}
	switch sent, contested := c.challenges[name]; {
	case !contested:
		c.challenges[name] = 0
	case sent >= maxChallenges:
		return c.reclaim
	}
	return 0
}

// dueChallenges returns a challenge for each contested name, and increments that name's count of unanswered challenges.
func (c *Cluster) dueChallenges() (letters []outboundMessage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.challenges {
		if p := c.view.peers[name]; p.alive() {
			c.challenges[name]++
			letters = append(letters, outboundMessage{name, p.gossip, []byte{kindChallenge}})
		} else {
			delete(c.challenges, name)
		}
	}
	return letters
}
