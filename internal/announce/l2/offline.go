package l2

import (
	"net"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// Offline makes the decisions of an Announcer with one interface, but leaves the frames and the clock to its caller.
// Simulations use it to run the protocol together with other parts of the daemon. It is not safe for concurrent use.
type Offline struct {
	claims *claims
	mac    net.HardwareAddr
	source netip.Addr
}

// NewOffline uses the fields Node, Rank and Held of o.
func NewOffline(o Options, mac net.HardwareAddr, now time.Time) *Offline {
	return &Offline{claims: newClaims(o, now), mac: mac, source: netip.IPv4Unspecified()}
}

// Update replaces what the node knows. source is its own IPv4 address, or 0.0.0.0.
func (n *Offline) Update(s Standing, a steering.Assignment, source netip.Addr, now time.Time) {
	n.source, n.claims.rivals.lacksAddress = source, source.IsUnspecified()
	n.claims.stand(s, now)
	n.claims.assign(a, now)
}

// Step handles the received Ethernet frames. It returns the frames to send, and the time of the next step.
func (n *Offline) Step(received [][]byte, now time.Time) (frames [][]byte, next time.Time) {
	for _, f := range received {
		switch m, ok := parseFrame(f); {
		case !ok:
		case m.hello != nil:
			n.claims.hearHello(*m.hello, m.mac.String(), now)
		case !m.asks:
			n.claims.hear(m, now)
		case n.claims.repliesFor(m.vip):
			frames = append(frames, reply(n.mac, m))
		}
	}
	due, next := n.claims.step(now)
	n.claims.events = nil
	for _, o := range due {
		frames = append(frames, o.frame(n.mac, n.source))
	}
	return frames, next
}

// Replying returns the VIPs for which the node replies, sorted.
func (n *Offline) Replying() []netip.Addr { return n.claims.replying() }

// Rivals is like Announcer.Rivals.
func (n *Offline) Rivals() []string { return n.claims.rivals.asking() }
