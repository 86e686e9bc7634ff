package bpf

import (
	"bytes"
	_ "embed"
	"errors"

	"github.com/cilium/ebpf"
)

// reuseportCompiled is the object code of reuseport.c. The Go bindings that bpf2go generates are discarded; use
// ReuseportObjects instead.
//
//go:embed reuseport_bpfel.o
var reuseportCompiled []byte

// Size limits for the BPF maps. Each UDP listening address has its own maps.
const (
	QUICSockets = 4096
	QUICLive    = 256
)

// QUICBind configures the reuseport program, which selects the socket for each QUIC packet, on one UDP address.
type QUICBind struct {
	Key    [8]QUICKey // indexed by the key number in a connection ID
	Live   uint64     // how many elements of the Socket array are in use
	Socket [QUICLive]uint16
}

// QUICKey holds what is needed to decode the connection IDs made with one key.
type QUICKey struct {
	Hash [2]uint64
	Node uint64 // the number that identifies this node in connection IDs
}

// ServedQUIC is the Served flag for a port whose packets are steered to nodes by their QUIC connection ID.
const ServedQUIC = 0x80

// QUICSettings holds the settings shared by all ports that have the ServedQUIC flag.
type QUICSettings struct {
	Key     QUICKey
	Longest uint64 // longest IP packet that fits into the tunnel to every peer; 0 means no limit
}

// QUICCopy builds an entry for the BPF array quic_copies, which is a cache in front of the quic_nodes map. The entry
// maps a node number from a connection ID to a peer. Store the returned value at index `place`.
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

// Close releases the objects. A program that is attached keeps running.
func (o *ReuseportObjects) Close() error {
	return errors.Join(o.SteerQuic.Close(), o.QuicBind.Close(), o.QuicSockets.Close())
}

// ReuseportSpec returns the program that selects the socket of a QUIC packet.
func ReuseportSpec() (*ebpf.CollectionSpec, error) {
	return ebpf.LoadCollectionSpecFromReader(bytes.NewReader(reuseportCompiled))
}
