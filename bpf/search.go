package bpf

import "time"

// The flow table (flow_table.h) has FlowBuckets * FlowWays entries, and counts time in FlowTicks.
const (
	FlowBuckets = 131072
	FlowWays    = 8
	FlowTick    = time.Duration(1 << 30)
)

// FlowTime converts monotonic nanoseconds to FlowTicks, the unit of timestamps in the flow table and the Maglev rings.
func FlowTime(monotonic uint64) uint32 { return uint32(monotonic/uint64(FlowTick)) + 1 }

// A FlowEntry is an entry of the flow table.
type FlowEntry uint64

// NewFlowEntry returns an entry with the "confirmed" bit set. Store it in bucket key % FlowBuckets. The argument now is
// a result of FlowTime.
func NewFlowEntry(key uint64, backend, now uint32) FlowEntry {
	return FlowEntry(key>>39<<39 | uint64(now&0xffffff)<<15 | 0x4000 | uint64(backend))
}

// OrderLength is the maximum number of backends that a node queries when it searches for the backend that has a TCP
// connection (see search.h).
const OrderLength = 2042

// Order lists the backends to query when a node searches for a connection to a TCP service. A backend is listed if it
// still serves its existing connections and answers queries.
type Order struct {
	Digest uint32 // checksum of the other fields
	Count  uint16 // how many elements of the Backend array are in use
	// Here is the backend that runs on this node, or 0 if there is none. The Backend array omits it.
	Here       uint16
	Incomplete uint32 // 1 if backends missing from the list may also have connections
	Backend    [OrderLength]uint16
}

// Query is a message between a node and an agent. It follows the UDP header (query.h).
type Query struct {
	GUE     [4]byte // GUE header: QueryWords, the message type, and zero flags
	Flags   uint8
	Account uint8
	Step    uint16
	Tag     uint32
	Segment Segment
}

// Segment holds the headers of a client's segment.
type Segment struct {
	Src, Dst Address
	TCP      [20]byte
}

// Values in a Query.
const (
	QueryWords = 0x20 | 15 // first GUE byte: a control message with 15 more 32-bit words
	QueryAsk   = 17        // the type of a node's query
	// QueryAlive is the type of an answer to a probe. The node's XDP program sets this type when it sees the answer.
	QueryAlive = 20
	QueryProbe = 1 // set in Query.Flags if the query is a probe
)

// Roles of an Agent.
const (
	AgentAlone  = 1 + iota // the host runs `lbd agent`
	AgentOnNode            // a node that is a backend of its own services
)

// Agent holds the settings for the programs on a backend.
type Agent struct {
	Role uint32 // 0 if the host is not a backend
	MTU  uint32 // longest packet that fits into a tunnel to this host; 0 without tunnels
}
