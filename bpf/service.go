package bpf

// Limits of the services' maps.
const (
	Services = 512
	Backends = 16384 // of all services
	Flows    = 131072
)

// Bits 0 to 15 of the record of a connection. Bits 16 to 31 are the Life of its backend.
const (
	RecordBackend     = Backends - 1 // the number of the backend
	RecordEstablished = 0x4000       // a segment has followed the SYN
	RecordClosed      = 0x8000       // the client has sent FIN or RST
)

// Ways to forward the packets of a service to its backends.
const (
	ForwardIPIP = 1 + iota
	ForwardGUE
	ForwardL2
	ForwardNAT
)

// ServiceByClient is a flag of a Service: all flows of a client go to one backend.
const ServiceByClient = 1

// Service is an L4 service.
type Service struct {
	Forward uint8
	Flags   uint8
	_       uint16
}

// SourceKey is a prefix of source addresses. The length of an IPv4 prefix includes
// the 96 bits before the mapped address.
type SourceKey struct {
	Bits    uint32
	Address Address
}

// Flags of a Source.
const (
	SourceBlocked = 1 << iota
	SourceExempt
	SourceTrusted
)

// Source has the flags of a prefix.
type Source struct{ Flags uint32 }

// Limits has the packets and SYNs per source and second; 0: no limit.
type Limits struct{ Packets, SYNs uint32 }

// NodeGuarded is a flag of a Node: check the source of packets.
const NodeGuarded = 0x80

// Sources is the maximum number of prefixes.
const Sources = 65536

// Flags of a Backend.
const (
	BackendBounce   = 1 << iota // as PeerBounce
	BackendByKernel             // as PeerByKernel
	BackendHere                 // on this node
	BackendKeeps                // up or unchecked: keeps its connections
)

// BackendTagged is a flag of a Backend, as PeerTagged.
const BackendTagged = 0x80

// Backend is a backend of a service and the path to it.
type Backend struct {
	Address    Address
	Source     Address
	ValidUntil uint64 // monotonic ns
	Ifindex    uint32
	MTU        uint16
	Flags      uint16
	MACs       [2][6]byte // next hop, own interface
	Service    uint16
	Life       uint16
}

// Traffic is the traffic to a backend.
type Traffic struct {
	Packets, Bytes uint64
	Connections    uint64
}

// Add adds the counters of another CPU.
func (t *Traffic) Add(o Traffic) {
	t.Packets += o.Packets
	t.Bytes += o.Bytes
	t.Connections += o.Connections
}
