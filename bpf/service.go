package bpf

// Limits of the services' maps.
const (
	Services = 512
	Backends = 16384 // across all services
)

// Ways to forward the packets of a service to its backends.
const (
	ForwardIPIP = 1 + iota
	ForwardGUE
	ForwardL2
	ForwardNAT
)

// Flags of a Service.
const (
	ServiceByClient = 1 << iota // all flows of a client go to one backend
	ServiceTracks               // a backend is silent, so every connection is recorded in the flow table
	ServiceShared               // l2 service with a backend on this node, so other nodes send frames here
)

// Service is an L4 service.
type Service struct {
	Forward uint8
	Flags   uint8
	Timeout uint16 // idle timeout of a UDP session or client, in FlowTicks; 0 means none
}

// Host is the host of a backend. Service 0 stands for all services whose backends reply directly.
type Host struct {
	Address Address
	Service uint32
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

// Source holds the flags of a prefix.
type Source struct{ Flags uint32 }

// Limits bounds the packets and SYNs per source and second. 0 means no limit.
type Limits struct {
	Packets, SYNs uint32
	IPv6Mask      Address // IPv6 addresses that agree in these bits are one source
}

// NodeGuarded is a flag of a Node: check the source of packets.
const NodeGuarded = 0x80

// Sources is the maximum number of prefixes.
const Sources = 262144

// Flags of a Backend.
const (
	BackendBounce   = 1 << iota // as PeerBounce
	BackendByKernel             // as PeerByKernel
	BackendHere                 // on this node
	BackendKeeps                // keeps its flows
	BackendTakes                // gets new flows
	BackendSilent               // answers no queries: it lacks the agent, or is unreachable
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

// Flow describes a packet to a service. Each value in the BPF map "scratch" begins with a Flow.
type Flow struct {
	Src, Dst Address
	Hash     uint64
	Place    uint64 // the hash that selects its ring position
	_        uint64
	Service  uint32
	_        [20]byte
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
