package cluster

import (
	"net/netip"
	"time"
)

// A host that is reinstalled before its peers detect its death replies to their probes, so its old identity would
// live on, and block the new one. Therefore a peer that sees another key for a live name at its address sends
// challenges there. The holder of the pinned key replies with new metadata, which no other node can sign.

// maxChallenges is the number of challenges without a reply after which a name is free. They follow the digests.
const maxChallenges = 10

// contest notes that another key claims a name at an address, and returns how long the name has been unused. The
// caller holds mu.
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

// dueChallenges returns a challenge for each contested name, and counts it.
func (c *Cluster) dueChallenges() (letters []letter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.challenges {
		if p := c.view.peers[name]; p.alive() {
			c.challenges[name]++
			letters = append(letters, letter{name, p.gossip, []byte{kindChallenge}})
		} else {
			delete(c.challenges, name)
		}
	}
	return letters
}
