package l4

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/steering"
)

// noQUICNode is a node number that never occurs in a connection ID.
const noQUICNode = 1 << 32

// planQUIC gives the programs the key for decoding connection IDs, and maps each node number to its peer. planQUIC must
// run after planRows, which numbers the peers. If two members have the same node number, their connections' packets are
// steered by row instead.
func (p *planner) planQUIC(s steering.Steering, have tables, want *tables) {
	if len(s.QUIC) == 0 {
		want.quic = have.quic // keep the old key, which is in use until the last QUIC port is removed
		return
	}
	self := quicid.Node(s.QUICSecret, s.Self)
	want.quic = bpf.QUICSettings{Key: bpf.QUICKey{Hash: quicid.NewKey(s.QUICSecret).Hash, Node: uint64(self)}, Longest: have.quic.Longest}
	for i, m := range p.last.members {
		peer := uint32(p.last.local[i])
		if peer <= bpf.Self || slices.Contains(s.Gone, m.Name) && !slices.Contains(s.Epochs[0].Members, m) {
			continue
		}
		number := quicid.Node(s.QUICSecret, m.Name)
		if _, taken := want.quicNodes[number]; taken || number == self {
			peer = 0
		}
		want.quicNodes[number] = peer
	}
	if _, shared := want.quicNodes[self]; shared {
		want.quic.Key.Node = noQUICNode
	}
}

// quicProblems reports members that have the same node number in connection IDs. With 300 nodes, about 3 in 1000
// clusters have such a collision.
func quicProblems(s steering.Steering) (problems []string) {
	if len(s.QUIC) == 0 || len(s.Epochs) == 0 {
		return nil
	}
	names := map[uint32]string{}
	for _, m := range s.Epochs[0].Members {
		number := quicid.Node(s.QUICSecret, m.Name)
		if other, taken := names[number]; taken {
			problems = append(problems,
				fmt.Sprintf("members %s and %s have the same number in connection IDs, "+
					"so their HTTP/3 connections can end when the members or a client's address change: rename one of them (node.name)",
					other, m.Name))
		}
		names[number] = m.Name
	}
	return problems
}

// Clients may send QUIC packets of 1350 bytes without first probing the path MTU. unprobedQUIC is that size plus the
// UDP and IPv6 headers. limitQUIC never sets a lower limit, because that would break even the connections that need no
// tunnel.
const unprobedQUIC = 1350 + 8 + 40

// limitQUIC limits the size of QUIC packets so that they fit through the tunnel, as limitSegments does for TCP. mtu is
// the smallest MTU of the routes to peers, or 0 if none is known.
//
// Clients do not expect the limit to fall during a connection. The first node of a cluster therefore applies the limit
// from the start, instead of lowering it when a peer joins. For the same reason, the limit ignores the temporary MTUs
// that routers report.
func (d *Datapath) limitQUIC(mtu int) {
	if len(d.steering.QUIC) == 0 {
		return
	}
	if mtu == 0 && len(d.steering.Tags) > 0 {
		mtu = d.clientMTU()
	}
	settings := d.applied.quic
	settings.Longest = 0
	if mtu > 0 {
		overhead := maxOverhead(d.planner.address)
		settings.Longest = uint64(max(mtu-overhead, unprobedQUIC))
		if mtu-overhead < unprobedQUIC {
			d.notes[fmt.Sprintf("the MTU between the nodes is %d: some HTTP/3 clients need %d", mtu, unprobedQUIC+overhead)] = true
		}
	}
	if settings == d.applied.quic {
		return
	}
	if err := d.kernel.QuicSettings.Put(uint32(0), settings); err != nil {
		d.noteMissing(fmt.Errorf("limit the size of QUIC packets: %w", err))
		return
	}
	d.applied.quic = settings
}
