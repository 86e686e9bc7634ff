package main

import (
	"errors"
	"slices"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/quicid"
)

const portQUIC = 443

// The numbers of nodes in connection IDs.
const (
	quicSelf = 1000 + iota
	quicPeer
	quicMembers = 300
)

var quicKey = quicid.NewKey([]byte("bench"))

// quicCases have rows that name another node than the IDs do.
var quicCases = []testCase{
	{"QUIC, ID of this node", quicPacket(quicSelf, 0x40), source4, 1000, remote, 0, "xdp_quic_local", 0.90, hit4},
	{"QUIC, ID of another node", quicPacket(quicPeer, 0x40), source4, 1000, local, 40, "xdp_quic_sent", 1.25, hit4},
	{"QUIC, ID of the client, remote owner", quicPacket(0, 0xc0, 0, 0, 0, 1, 8), source4, every, remote, 40, "xdp_sent", 0, yard{}},
}

// quicPacket builds a datagram that has an ID of a node behind the given bytes.
func quicPacket(node uint32, head ...byte) []byte {
	frame, id := datagram(portQUIC), quicKey.New(quicid.Target{Node: node})
	copy(frame[14+20+8:], slices.Concat(head, id[:]))
	return frame
}

func (b *bench) fillQUIC() error {
	err := b.QuicSettings.Put(uint32(0), bpf.QUICSettings{Key: bpf.QUICKey{Hash: quicKey.Hash, Node: quicSelf}, Longest: 1552})
	for i := range uint32(quicMembers) {
		err = errors.Join(err, b.QuicNodes.Put(quicPeer+i, uint32(remote)), b.QuicCopies.Put(bpf.QUICCopy(quicPeer+i, uint32(remote))))
	}
	return err
}
