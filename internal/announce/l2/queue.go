package l2

import (
	"net/netip"
	"slices"
	"time"
)

// Switches with ARP inspection commonly allow a port 15 ARP frames per second. They drop the rest, or shut the port. These
// limits leave room for the probes of the gateway, for replies, and for the kernel's own lookups.
const (
	paceWindow = time.Second
	maxPaced   = 10 // frames per paceWindow, apart from urgent ones
	maxQueued  = 8  // probes and repeats stop here, which keeps room for hellos
	maxRelaxed = 5  // below this, an announcement is sent in both of its forms
)

// send returns the frames that may leave now: hellos, then urgent frames, then the rest of the queue.
// The claims that are due form the queue, so it holds at most one frame per VIP, and never an outdated one.
func (c *claims) send(waiting []netip.Addr, now time.Time) []output {
	due := c.greet(now)
	slices.SortStableFunc(waiting, func(a, b netip.Addr) int { return c.byVIP[a].dueAt.Compare(c.byVIP[b].dueAt) })
	for _, goesNext := range []func(*claim) bool{
		func(one *claim) bool { return one.urgent },
		func(one *claim) bool { return one.defers && c.rivals.watches[one.holder].needsProbe(now) },
	} {
		for _, vip := range waiting {
			one := c.byVIP[vip]
			if !now.Before(one.dueAt) && goesNext(one) && (one.urgent || c.pace.all.hasRoom(maxQueued, now)) {
				c.pace.count(one.urgent, now)
				due = append(due, c.nextFrame(vip, one, now))
			}
		}
	}
	due = append(due, c.sendQueued(waiting, now)...)
	for _, o := range due {
		if o.announces() && o.vip.Is4() && c.pace.all.hasRoom(maxRelaxed, now) {
			c.pace.count(false, now)
			due = append(due, output{vip: o.vip, asReply: !o.asReply})
		}
	}
	return due
}

// sendQueued fills the remaining room with the frames that have waited longest. After each announcement, a probe for an
// unclaimed VIP may jump the queue, because that VIP's clients get no service until its probes have ended.
func (c *claims) sendQueued(waiting []netip.Addr, now time.Time) (due []output) {
	waiting = slices.DeleteFunc(waiting, func(vip netip.Addr) bool { return now.Before(c.byVIP[vip].dueAt) })
	isUnclaimed := func(vip netip.Addr) bool { return !c.repliesFor(vip) && !c.byVIP[vip].defers }
	for len(waiting) > 0 && c.pace.all.hasRoom(maxQueued, now) {
		next := 0
		if c.pace.probeIsNext {
			next = max(0, slices.IndexFunc(waiting, isUnclaimed))
		}
		o := c.nextFrame(waiting[next], c.byVIP[waiting[next]], now)
		c.pace.count(false, now)
		c.pace.probeIsNext = o.announces()
		due, waiting = append(due, o), slices.Delete(waiting, next, next+1)
	}
	return due
}

// pace counts the recent frames of a node. Urgent frames delay probes and repeats, but no hellos.
type pace struct {
	all, paced  window
	probeIsNext bool // see sendQueued
}

func (p *pace) count(urgent bool, now time.Time) {
	p.all.add(now)
	if !urgent {
		p.paced.add(now)
	}
}

// window holds the times of the last frames, newest first.
type window [maxPaced]time.Time

func (w *window) add(now time.Time) {
	copy(w[1:], w[:])
	w[0] = now
}

// roomAt returns when one more frame keeps the rate within limit frames per paceWindow.
func (w *window) roomAt(limit int) time.Time { return w[limit-1].Add(paceWindow) }

func (w *window) hasRoom(limit int, now time.Time) bool { return !now.Before(w.roomAt(limit)) }
