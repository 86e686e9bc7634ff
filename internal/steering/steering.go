package steering

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

// VIP is an address, port and protocol that this node serves although no interface owns the
// address. Port 0 stands for every port.
type VIP struct {
	Addr     netip.Addr
	Port     uint16
	Protocol terms.Protocol
}

func (v VIP) String() string {
	return netip.AddrPortFrom(v.Addr, v.Port).String() + "/" + v.Protocol.String()
}

// Through formats the port range from v.Port to last, for example "192.0.2.1:8000-8100/tcp".
func (v VIP) Through(last uint16) string {
	if v.Port == 0 || last <= v.Port {
		return v.String()
	}
	return fmt.Sprintf("%s-%d/%s", netip.AddrPortFrom(v.Addr, v.Port), last, v.Protocol)
}

// Compare orders VIPs by address, port and protocol.
func (v VIP) Compare(o VIP) int {
	return cmp.Or(v.Addr.Compare(o.Addr), cmp.Compare(v.Port, o.Port), cmp.Compare(v.Protocol, o.Protocol))
}

// Tuple identifies a flow by the addresses and ports in the client's packets.
type Tuple struct {
	Protocol terms.Protocol
	Src, Dst netip.AddrPort
}

func (t Tuple) String() string {
	return t.Protocol.String() + " " + t.Src.String() + " > " + t.Dst.String()
}

// Rows is the number of hash buckets that flows fall in: a prime, the same in
// every epoch and on every node.
const Rows = 65537

// BootID is a random ID for a node's datapath. It is stored in run_dir, on tmpfs. So it survives a restart of lbd, but
// changes when the host reboots.
type BootID [8]byte

// Member is a node as an Epoch lists it.
type Member struct {
	Name    string     `json:"name"`
	Boot    BootID     `json:"boot"`
	Address netip.Addr `json:"address"` // receives tunnel packets
	Weight  int        `json:"weight"`  // node.weight, or the number of slots; 0 means out of service
	// Trial is a very small weight that lets a member get a few new flows while it is out of service. A value of 1
	// equals a Weight of 1/TrialScale.
	Trial int `json:"trial,omitempty"`
}

// TransitionFor is how long a SYN goes to the previous owner of its row first. The period covers TCP's retransmissions
// after 1, 3 and 7 s.
const TransitionFor = 8 * time.Second

// TrialScale converts between the two weights of a Member: a Trial of 256 equals a Weight of 1.
const TrialScale = 256

// Share returns the member's relative share of the rows.
func (m Member) Share() int { return m.Weight*TrialScale + m.Trial }

// Epoch is an agreed list of members. Epochs are ordered by (Counter, Origin), and the
// greatest one is current. Members are sorted by name.
type Epoch struct {
	Counter uint64   `json:"counter"`
	Origin  string   `json:"origin"` // the member that created it
	Members []Member `json:"members"`
}

// Compare orders epochs by (Counter, Origin).
func (e Epoch) Compare(o Epoch) int {
	return cmp.Or(cmp.Compare(e.Counter, o.Counter), cmp.Compare(e.Origin, o.Origin))
}

// SameMembers reports whether both epochs list the same members with the same
// boot ids, addresses and weights.
func (e Epoch) SameMembers(o Epoch) bool { return slices.Equal(e.Members, o.Members) }

// Digest identifies the content of the epoch: 64-bit FNV-1a over its fields.
func (e Epoch) Digest() uint64 {
	h := fnv.New64a()
	var n [8]byte
	number := func(v uint64) { binary.BigEndian.PutUint64(n[:], v); h.Write(n[:]) }
	text := func(s string) { number(uint64(len(s))); h.Write([]byte(s)) }
	number(e.Counter)
	text(e.Origin)
	for _, m := range e.Members {
		text(m.Name)
		h.Write(m.Boot[:])
		text(m.Address.String())
		number(uint64(m.Trial)<<32 | uint64(m.Weight))
	}
	return h.Sum64()
}

// View returns a 16-bit digest of a list of epochs, newest first. Two nodes with the same digest compute the same
// forwarding table. The result is never 0 for a non-empty list.
func View(epochs []Epoch) uint16 {
	if len(epochs) == 0 {
		return 0
	}
	h := fnv.New64a()
	var n [8]byte
	for _, e := range epochs {
		binary.BigEndian.PutUint64(n[:], e.Digest())
		h.Write(n[:])
	}
	s := h.Sum64()
	return max(1, uint16(s^s>>16^s>>32^s>>48))
}

// Heartbeat describes a peer's state, as learned from its replies to heartbeats.
type Heartbeat struct {
	Silent     bool   // its kernel does not reply, so the other fields are zero
	Serving    bool   // its workers' event loops are running
	Supervised bool   // its supervisor runs
	View       uint16 // digest of the epochs that it steers by; see the function View
}

// Steering is the complete input of a datapath. Applying the same Steering twice writes
// nothing the second time.
type Steering struct {
	// Self is this node's name in Epochs. If it is empty or not listed, the node owns no rows.
	Self string
	VIPs []VIP // addresses that the XDP program steers; other packets pass unchanged
	// LocalOnly lists the VIPs that not all members serve yet. A new connection to such a VIP stays on the node that
	// receives it. RecentlyLocalOnly lists the VIPs that have recently left LocalOnly. Connections from that time may
	// still be open.
	LocalOnly, RecentlyLocalOnly []VIP
	// Withdrawn lists the VIPs whose listeners drain on this node: new connections go to
	// the members in FailoverTo. RecentlyWithdrawn lists VIPs that were in this state until
	// recently.
	Withdrawn, RecentlyWithdrawn []VIP
	FailoverTo                   []string
	// Fragments lists the addresses with `fragments: hash`. Packets to these addresses are hashed to a row without their
	// ports. DropFragments lists those with `fragments: drop`.
	Fragments, DropFragments []netip.Addr
	// QUIC lists the VIPs whose packets go to the node that their connection ID names. QUICSecret is the secret from
	// which the keys for connection IDs are derived.
	QUIC       []VIP
	QUICSecret []byte
	// ForwardLimit limits second-chance forwarding, which sends a TCP segment without a local connection to the
	// previous owners of its row. The unit is segments per second on each CPU. 0 means no limit.
	ForwardLimit int
	// Gone lists members that are dead, so no packet is forwarded to them.
	Gone   []string
	Epochs []Epoch // newest first; if empty, this node owns every row
	Seed   [16]byte
	// Published maps each member to the keys of its pinned flows. If a member is missing from the map, the datapath
	// keeps the keys that it already has for that member.
	//
	// AwaitsFlows is set while some keys have yet to arrive by gossip. Until they do, no node may reset an unknown
	// connection, because it could be a pinned flow.
	Published   map[string][]uint64
	AwaitsFlows bool
	// Tags holds the values that authenticate tunnel packets. Tags[0] is derived from the current key. During a key
	// rotation two keys are valid, so there is a second tag. If Tags is empty, no tunnel packets are accepted.
	Tags []uint32
	// Binds lists the listeners that sk_lookup serves. New connections go to live slots, or
	// to all slots if none is live.
	Binds []SteeredBind
	// Services lists the L4 services. NAT services have an entry in the VIPs field too; other services do not.
	Services []SteeredService
	// Sources lists the properties of client networks.
	Sources []SteeredSource
	// Listed holds more networks to block. An exempt entry in the Sources field overrides this list. The networks must
	// be sorted, and none may contain another.
	//
	// Pass the same slice for as long as the list is unchanged. The datapath does not compare the contents, and treats
	// any other slice as a change.
	Listed []netip.Prefix
	Limits SourceLimits
	// Protected lists the Binds to which Sources and Limits apply, whether they are VIPs or not.
	Protected []netip.AddrPort
	// Wildcards lists the listeners on all addresses, which stay open at the VIPs.
	Wildcards []VIP
	// Own lists the addresses that the configuration gives to the node itself. None of their ports is closed.
	Own []netip.Addr
	// Routers lists the addresses of the BGP peers.
	Routers []netip.Addr
	// Drained means that an operator has drained the node and its connections have ended, so a link may be reset.
	Drained bool
}

// MaxPublished limits the total number of flow keys in Steering.Published, across all members.
const MaxPublished = 131072

// PinnedFlow is a connection of this node whose row belongs to another node, or to none.
type PinnedFlow struct {
	Key   uint64 // identifies its flow in Steering.Published
	Epoch uint64 // digest of the newest epoch in which this node owns the row, or 0
	// Client is the remote address of the socket. It is set only if reconnecting would take the client to the row's
	// current owner. For a NAT flow, it is always zero.
	Client netip.AddrPort
}

// Handshakes counts the attempts of clients to open TCP connections on this node.
type Handshakes struct {
	Flows           uint64 // bitmap: each SYN sets the bit selected by its flow's hash
	SYNs, Completed uint64
}

// Plus returns the sum of two counts.
func (h Handshakes) Plus(o Handshakes) Handshakes {
	return Handshakes{h.Flows | o.Flows, h.SYNs + o.SYNs, h.Completed + o.Completed}
}

// SourceLimits bounds the packets and SYNs that one source may send per second. 0 means no limit.
type SourceLimits struct {
	Packets, SYNs int
	IPv6Prefix    int // length of the IPv6 networks that count as one source
}

// SteeredSource describes how a client network is treated. The longest matching prefix applies.
type SteeredSource struct {
	Prefix  netip.Prefix
	Blocked bool // its packets to VIPs are dropped
	Exempt  bool // not rate-limited, and not blocked even if a wider prefix is
	Trusted bool // a backend accepts and decapsulates tunnel packets from this network
}

// SteeredService is an L4 service as the datapath uses it.
type SteeredService struct {
	Name     string
	VIP      VIP    // identifies the service; for a range, it has the first port
	LastPort uint16 // end of the port range, or 0 for a single port
	Forward  string // ipip | gue | l2 | nat
	ByClient bool   // all flows of a client go to one backend
	// AffinityTimeout is how long a client keeps its backend after its last packet, if ByClient is set.
	AffinityTimeout time.Duration
	// IdleTimeout is how long a UDP session, or a flow of a NAT service, lasts without a packet.
	IdleTimeout time.Duration
	// ExchangeTimeout replaces IdleTimeout for a UDP flow through NAT that has had only one exchange, unless it is 0.
	ExchangeTimeout time.Duration
	Backends        []SteeredBackend
}

// IsNAT reports whether nodes translate the flows of the service, and get its replies.
func (s SteeredService) IsNAT() bool { return s.Forward == "nat" }

// SteeredBackend is a backend of a SteeredService.
type SteeredBackend struct {
	ID         terms.BackendID
	Address    netip.Addr
	Port       uint16 // destination port after NAT, if the service has a single port; 0 means unchanged
	Weight     int    // relative share of new flows
	TakesNew   bool   // if false, the other backends get its share
	KeepsFlows bool   // its open flows stay, even if it takes no new ones
	// KeepsClients means that clients with affinity to the backend still send new flows to it, although its weight is
	// 0.
	KeepsClients bool
}

// SteeredBind is one bound address and port with its listening sockets.
type SteeredBind struct {
	Bind       netip.AddrPort // an unspecified address stands for every local one
	Sockets    []int          // listening socket descriptor for each slot, or -1
	Congestion string         // TCP congestion control algorithm, for the status
	Live       []bool         // whether each slot takes new connections
	// Unattended means that no worker thread is running. The slots stay live, so connections wait in their accept
	// queues.
	Unattended bool
	// ByQueue means that the sockets have their own program, which selects the slot by receive queue.
	ByQueue bool
}
