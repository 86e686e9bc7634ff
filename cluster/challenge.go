package cluster

import (
	"net/netip"
	"time"
)

// Suppose that a host is reinstalled before its peers notice that it was down. The new installation answers their
// probes, so the old identity would seem alive for ever and block the new one. To prevent this, a peer that sees a new
// key for a live name at the same address sends challenges to that address. If the owner of the pinned key is still
// there, it replies with fresh metadata, which no other node can sign.

// maxChallenges is the number of unanswered challenges after which a name is free. A challenge is sent with each
// periodic digest.
const maxChallenges = 10

// contest records that a node at the given address claims name with a key that differs from the pinned key. The result
// is how long the name has been unused. The caller holds mu.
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
