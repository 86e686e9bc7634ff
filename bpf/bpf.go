// Package bpf contains the programs that run in the kernel. Forwarding there costs far less than in a process, and
// continues while lbd restarts. An XDP program steers packets between nodes, and an sk_lookup program selects the
// listening socket for each new connection. Package l4 loads the programs from Spec and writes their maps.
//
// The C sources are in this directory; start reading at xdp.c. The compiled objects and the Go bindings for datapath.c
// are committed, so building needs no clang. After changing a C source, run `make generate` with clang 19. A test
// reports stale objects. Only little-endian objects are built.
//
// The types below mirror maps.h; a test compares sizes and offsets.
//
// This package is not stable: it is a part of the daemon, and may change in any release.
package bpf

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	"github.com/cilium/ebpf"
)

//go:generate go run ./gen reasons
//go:generate go tool bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types datapath datapath.c -- -O2 -mcpu=v3 -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate go tool bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types reuseport reuseport.c -- -O2 -mcpu=v3 -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate go tool bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types nat nat.c -- -O2 -mcpu=v3 -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate go tool bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types drops driver_drops.c -- -O2 -mcpu=v3 -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate rm reuseport_bpfel.go nat_bpfel.go drops_bpfel.go
//go:generate go run ./gen sum
//go:generate go generate ../bench/l4

// Limits of the maps.
const (
	Rows     = 65537
	Peers    = 1024
	VIPs     = 4096
	VIPPorts = 64

	VIPBuckets = 2048
	VIPBucket  = 4
	Binds      = 1024
	BindSlots  = 256
	Slots      = 16384
	Neighbours = 8192
)

// PublishedFlows limits the total number of pinned flows in a cluster. The map has room for twice as many.
const PublishedFlows = 131072

// RowPublished masks the bits that mark a row as having pinned flows.
const RowPublished = 0xf << 28

// PublishedBit returns the bit of RowPublished that a flow sets. It mirrors published_bit in holder.h.
func PublishedBit(key uint64) uint64 { return 1 << (28 + key>>62) }

// Self is the number of this node in its own maps. Number 0 means no node.
const Self = 1

// TunnelPort is the UDP port of encapsulated packets.
const TunnelPort = 6080

// Encapsulation overhead in bytes. Overhead applies to a packet that lists one owner, and each further owner adds
// HopOverhead.
const (
	Overhead     = 40
	HopOverhead  = 4
	Overhead6    = 60 // over IPv6
	HopOverhead6 = 16
)

// Address is an IP address in network byte order. IPv4 addresses are mapped.
type Address [16]byte

// Flags of a Node.
const (
	NodeTunnels = 1 << iota // tags are set: this node sends and accepts tunnel packets
	NodeServes              // at least one slot is live on this node
)

// Node holds the settings that apply to every packet.
type Node struct {
	Seed            [2]uint64
	Address         Address
	Tag             [2][4]byte // network order
	View            [2]byte    // network order
	Flags           uint8
	OuterIP         uint8  // bytes of an outer IP header
	ForwardLimit    uint32 // packets of unknown flows forwarded per CPU and tick; 0 means no limit
	TransitionUntil uint64
	ConvergingUntil uint64
}

// Clock is the time that the programs use. A kernel timer writes it.
type Clock struct {
	Timer [2]uint64
	Now   uint64 // monotonic ns
}

// Flags of a Peer.
const (
	PeerBounce   = 1 << iota // XDP_TX works on the interface to the peer
	PeerByKernel             // the interface to the peer, such as a bridge, accepts no frames from XDP
	PeerDown                 // the peer misses heartbeats and gets no new connections
)

// PeerTagged is a Peer flag. It means that the interface to the peer is a VLAN, which a Link describes.
const PeerTagged = 0x80

// Peer is a node of the cluster and the path to it.
type Peer struct {
	Address    Address
	ValidUntil uint64 // monotonic ns
	Ifindex    uint32
	MTU        uint16
	Flags      uint16
	MACs       [2][6]byte // next hop, own interface
	_          uint32
}

// ViewMismatch records when packets arrived from peers whose view differs from this node's. Since is the first such
// packet of the current mismatch, and Last is the latest.
type ViewMismatch struct {
	Since, Last uint64 // monotonic ns
	View        [2]byte
	_           [3]uint16
}

// Allowance counts how many more packets a CPU may forward for unknown flows in the current tick.
type Allowance struct{ Tick, Left uint64 }

// Flags of Served.
const (
	ServedLocalOnly         = 1 << iota // some member lacks the VIP: new connections stay on the receiving node
	ServedRecentlyLocal                 // was local-only until recently: connections may be on this node
	ServedWithdrawn                     // this node drains the VIP: new connections go to the failover owner
	ServedRecentlyWithdrawn             // was withdrawn until recently: connections may be at the failover owner
)

// Served is a range of ports that a VIP serves. Ranges do not overlap, except that the last entries may be catch-alls
// that start at port 0.
type Served struct {
	Port     [2]byte // network order
	Protocol uint8
	Flags    uint8
	Service  uint16 // service number; 0 means that the workers serve the port
	More     uint16 // further ports after Port
}

// VIPFragments marks a VIP that accepts fragments. For packets to such a VIP, only the IP addresses select the row, not
// the ports.
const VIPFragments = 1

// VIP lists the ports of a VIP address. The first Ports entries of Port are in use. Fragments after the first carry no
// port, so they are treated as if they were sent to the served port in AnyTCP or AnyUDP.
type VIP struct {
	Ports  uint16
	Flags  uint16
	AnyTCP [2]byte // network order
	AnyUDP [2]byte
	Port   [VIPPorts]Served
}

// PathMTU is the MTU that a router reported for the path to a peer.
type PathMTU struct {
	At  uint64 // monotonic ns; 0 if there is no report
	MTU uint32
	_   uint32
}

// VIPEntry is an entry of the table of VIPs. Entry i is in bucket i/VIPBucket.
type VIPEntry struct {
	Address Address
	VIP     uint32 // VIP number; 0 if the entry is free
	_       uint32
}

// VIPBucketsOf returns the two buckets in which an address may be, as find_vip in
// hash.h does.
func VIPBucketsOf(a Address) (first, second uint32) {
	hash := AddressHash(binary.LittleEndian.Uint64(a[:]), binary.LittleEndian.Uint64(a[8:]))
	return uint32(hash) % VIPBuckets, uint32(hash>>32) % VIPBuckets
}

// AddressHash mirrors address_hash in hash.h.
func AddressHash(first, second uint64) uint64 {
	hash := first*0x9e3779b97f4a7c15 ^ second
	hash = (hash ^ hash>>32) * 0xbf58476d1ce4e5b9
	return hash ^ hash>>32
}

// BindKey identifies a bind. The zero Address matches every address.
type BindKey struct {
	Address  Address
	Port     uint16
	Protocol uint8
	_        uint8
}

// Bind lists the listening sockets that accept new connections: the first Live
// entries of Slot are indexes of the slots map.
type Bind struct {
	Live uint32
	Slot [BindSlots]uint16
}

// Handshakes counts the SYNs to a BindKey on one CPU. A VIP's NAT services are counted together under port 0.
type Handshakes struct {
	Flows     uint64 // a bit for each flow
	SYNs      uint32
	Completed uint32 // counted only for NAT services
}

// Neighbour identifies a VIP that this node announces on an interface.
type Neighbour struct {
	VIP     Address
	Ifindex uint32
}

// NeighbourReply holds the MAC address that this node gives in reply to ARP requests and neighbour solicitations for a
// Neighbour.
type NeighbourReply struct {
	MAC [6]byte
	_   uint16
}

// Flags of a Link.
const (
	LinkBounce = 1 << iota // XDP_TX works on the device
	LinkTrunk              // frames arrive with VLAN tags, which the card may hide from XDP
)

// Link describes either a VLAN and the device that sends its frames, or a trunk device (LinkTrunk).
type Link struct {
	Device uint32
	VLAN   [2]byte // network byte order
	Flags  uint16
}

// Reason names why a packet got its verdict, which is pass, send or drop.
type Reason struct{ Name, Verdict string }

// Objects are the loaded programs and maps.
type Objects = datapathObjects

// Spec returns the compiled programs and maps, not yet loaded.
func Spec() (*ebpf.CollectionSpec, error) { return loadDatapath() }

// Programs that only some hosts need.
const (
	SteerPacket   = datapathProgSteerPacket
	AcceptPacket  = datapathProgAcceptPacket
	WatchReply    = datapathProgWatchReply
	SteerSocket   = datapathProgSteerSocket
	FindNeighbour = datapathProgFindNeighbour
)

// Load loads the maps and programs of spec. A program that was deleted from spec is nil.
func Load(spec *ebpf.CollectionSpec, options ebpf.CollectionOptions) (o Objects, err error) {
	c, err := ebpf.NewCollectionWithOptions(spec, options)
	if err != nil {
		return o, err
	}
	defer c.Close()
	if err := c.Assign(&o.datapathMaps); err != nil {
		return o, err
	}
	o.datapathPrograms = datapathPrograms{
		SteerPacket:   c.DetachProgram(SteerPacket),
		AcceptPacket:  c.DetachProgram(AcceptPacket),
		WatchReply:    c.DetachProgram(WatchReply),
		SteerSocket:   c.DetachProgram(SteerSocket),
		ProtectSocket: c.DetachProgram(datapathProgProtectSocket),
		FindNeighbour: c.DetachProgram(FindNeighbour),
		StartClock:    c.DetachProgram(datapathProgStartClock),
	}
	return o, nil
}

// AddressOf converts an address to the form in the maps.
func AddressOf(a netip.Addr) Address { return a.As16() }

// Addr converts a to a netip.Addr. An IPv4-mapped address becomes a plain IPv4 address.
func (a Address) Addr() netip.Addr { return netip.AddrFrom16(a).Unmap() }

// Compare orders addresses by their bytes.
func (a Address) Compare(b Address) int { return bytes.Compare(a[:], b[:]) }
