package bpf

import (
	"bytes"
	_ "embed"
	"errors"

	"github.com/cilium/ebpf"
)

// reuseportCompiled is reuseport.c. ReuseportObjects names its parts, so the bindings of bpf2go are not kept.
//
//go:embed reuseport_bpfel.o
var reuseportCompiled []byte

// Limits of the maps of one UDP address.
const (
	QUICSockets = 4096
	QUICLive    = 256
)

// QUICBind has what the program for one UDP address needs to know.
type QUICBind struct {
	Key    [8]QUICKey // by their numbers in connection IDs
	Live   uint64     // length of Socket
	Socket [QUICLive]uint16
}

// QUICKey reads the connection IDs of one key.
type QUICKey struct {
	Hash [2]uint64
	Node uint64 // the number of this node in them
}

// ServedQUIC is a flag of Served: connection IDs select the node.
const ServedQUIC = 0x80

// QUICSettings apply to the packets to all ports with ServedQUIC.
type QUICSettings struct {
	Key     QUICKey
	Longest uint64 // bytes of an IP packet that fits into the tunnel to every peer; 0: no limit
}

// QUICCopy returns the place and the value in quic_copies for an entry of quic_nodes.
func QUICCopy(number, peer uint32) (place uint32, value uint64) {
	const copies = 4096
	return number % copies, uint64(number)<<32 | uint64(peer)
}

// ReuseportObjects are the loaded program and maps of one UDP address.
type ReuseportObjects struct {
	SteerQuic   *ebpf.Program `ebpf:"steer_quic"`
	QuicBind    *ebpf.Map     `ebpf:"quic_bind"`
	QuicSockets *ebpf.Map     `ebpf:"quic_sockets"`
}

// Close releases the objects. An attached program continues.
func (o *ReuseportObjects) Close() error {
	return errors.Join(o.SteerQuic.Close(), o.QuicBind.Close(), o.QuicSockets.Close())
}

// ReuseportSpec returns the program that selects the socket of a QUIC packet.
func ReuseportSpec() (*ebpf.CollectionSpec, error) {
	return ebpf.LoadCollectionSpecFromReader(bytes.NewReader(reuseportCompiled))
}
