package bpf

import "time"

// The flow table (flow_table.h) has FlowBuckets * FlowWays entries, and counts time in FlowTicks.
const (
	FlowBuckets = 131072
	FlowWays    = 8
	FlowTick    = time.Duration(1 << 30)
)

// FlowTime converts monotonic ns to the time unit that the flow table and the marks in rings use.
func FlowTime(monotonic uint64) uint32 { return uint32(monotonic/uint64(FlowTick)) + 1 }

// A FlowEntry is an entry of the flow table.
type FlowEntry uint64

// NewFlowEntry returns a confirmed entry, which belongs into bucket key % FlowBuckets. now is a FlowTime.
func NewFlowEntry(key uint64, backend, now uint32) FlowEntry {
	return FlowEntry(key>>39<<39 | uint64(now&0xffffff)<<15 | 0x4000 | uint64(backend))
}

// OrderLength is the maximum number of backends that a search asks.
const OrderLength = 2042

// Order lists the backends of a TCP service that keep their connections and answer queries.
type Order struct {
	Digest     uint32 // checksum of the other fields
	Count      uint16 // entries of Backend in use
	Here       uint16 // the backend on this node, which is not listed in Backend, or 0
	Incomplete uint32 // 1 if unlisted backends also keep connections
	Backend    [OrderLength]uint16
}

// Query is a message between a node and an agent. It follows the UDP header (query.h).
type Query struct {
	GUE     [4]byte // QueryWords, the type, and no flags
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
	QueryWords = 0x20 | 15 // a control message with 15 more words
	QueryAsk   = 17        // the type of a node's query
	QueryAlive = 20        // the type of the answer to a probe, once the XDP program has seen it
	QueryProbe = 1         // the flag of a probe
)

// Roles of an Agent.
const (
	AgentAlone  = 1 + iota // lbd agent
	AgentOnNode            // a node that is a backend of its own services
)

// Agent holds the settings for the programs on a backend.
type Agent struct {
	Role uint32 // 0 if the host is not a backend
	MTU  uint32 // longest packet that fits into a tunnel to this host; 0 without tunnels
}
