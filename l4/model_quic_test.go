package l4

import (
	"slices"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A modelQUIC is a QUIC connection. Each of its packets has another port and ID.
type modelQUIC struct {
	owner *modelNode
	boot  steering.BootID // the owner's boot ID when it accepted the connection
}

// openQUIC starts a connection, which the owner of its row must get.
func (m *model) openQUIC() {
	port, ingress := m.nextPort(), m.draw(m.live(), "ingress of QUIC")
	where, reason := m.deliver(quicFrame(port, longHeader(data(8))), ingress)
	if where == nil {
		if reason != "lost" && reason != unlisted && reason != terms.XDPNoOwner {
			m.t.Fatalf("an Initial packet is dropped for %s", reason)
		}
		return
	}
	row := rowOf(flowHash(seed, tuple(terms.UDP, client4, uint16(port), "192.0.2.10", 443)))
	if want := owners(ingress.known, row, nil)[0]; where.member.Name != want {
		m.t.Fatalf("an Initial packet came to %s, the row's owner is %s", where, want)
	}
	if c := (modelQUIC{where, where.member.Boot}); !slices.Contains(m.quic, c) {
		m.quic = append(m.quic, c)
	}
}

// talkQUIC sends a packet of each connection through each node. Only its owner may get a packet of
// a live connection, because other nodes would reset it. Once the nodes agree, every packet
// must arrive, also to reset a dead connection. Unlike with TCP, the number of epochs since the
// start of a connection does not matter.
func (m *model) talkQUIC() {
	for _, ingress := range m.live() {
		current := m.isCurrent(ingress)
		ingress.reconcile()
		ingress.converge(m.split || !current)
		for _, c := range m.quic {
			where, reason := m.deliver(quicFrame(m.nextPort(), shortHeader(idOf(c.owner.member))), ingress)
			lives := c.owner.alive && c.owner.member.Boot == c.boot
			mustArrive := current && reason != unlisted && (!m.split || lives && c.owner.side == ingress.side)
			if where == nil && mustArrive || where != nil && where != c.owner && lives {
				m.t.Fatalf("QUIC connection of %s (lives: %v): its packet by %s ended at %s for %s", c.owner, lives, ingress, where, reason)
			}
		}
		ingress.converge(false)
	}
}
