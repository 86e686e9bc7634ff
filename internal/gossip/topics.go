package gossip

import "fmt"

// Limits of the transport.
const (
	MaxRecordSize = 64 << 10 // bytes
	MaxRecords    = 96       // per member, across all topics
)

// These are all the topics. The comments have the form "package: what a member publishes". The named package defines
// the topic's type, and how the members' values are merged.
//
// The topic names are part of the protocol. A test checks that they are unique, and that all topics together need at
// most MaxRecords records.
var (
	Keys         = declare(Spec{Name: "keys"})                        // cluster: names of the gossip keys
	Config       = declare(Spec{Name: "config", Lazy: true})          // node: the configuration that the member runs
	VIPs         = declare(Spec{Name: "vips"})                        // node: the VIPs that the member serves
	Neighbours   = declare(Spec{Name: "neighbours"})                  // node: the VIPs for which the member replies to ARP
	PeerAddress  = declare(Spec{Name: "cache"})                       // node: the address of the member's shared cache and limits
	Addresses    = declare(Spec{Name: "addresses", Lazy: true})       // node: the member's own addresses, which no ban may hit
	Primaries    = declare(Spec{Name: "primaries", Compressed: true}) // plan: the primary of each database
	Readiness    = declare(Spec{Name: "readiness"})                   // readiness: faults and their confirmations
	Store        = declare(Spec{Name: "store"})                       // etcdmember: the state of the node's etcd member
	Certificates = declare(Spec{Name: "certificates"})                // acme: digests of certificates and challenges

	Health     = declare(Spec{Name: "health", Lazy: true})  // health: the pools that the member checks
	HealthDown = declareShards("health-down", HealthShards) // health: the backends that are down or busy

	Overrides        = declare(Spec{Name: "overrides", Chunks: 12, Compressed: true}) // override: drains and weights
	OverridesApplied = declare(Spec{Name: "overrides-applied"})                       // override: progress

	Canaries     = declare(Spec{Name: "canaries"})      // canary: decisions
	CanaryCounts = declare(Spec{Name: "canary-counts"}) // canary: requests, errors and latencies

	Purges        = declare(Spec{Name: "purges"})         // purge: the member's own log
	PurgesRelayed = declare(Spec{Name: "purges-relayed"}) // purge: logs passed on for nodes that are gone
	Purged        = declare(Spec{Name: "purged"})         // purge: progress

	// ban: all bans (few nodes publish this)
	Bans       = declare(Spec{Name: "bans", Chunks: 24, Compressed: true})
	RecentBans = declare(Spec{Name: "bans-recent", Chunks: 6, Compressed: true}) // ban: the member's own last commands

	NeededEpochs = declare(Spec{Name: "needs"})            // retention: the epochs that the member's connections need
	PinnedFlows  = declare(Spec{Name: "flows", Chunks: 6}) // retention: the pinned flows that the member holds
)

// HealthShards is the number of topics in HealthDown.
const HealthShards = 16

// A Spec describes how the values of a topic travel.
type Spec struct {
	Name string
	// Chunks is the number of records that a value may fill. 0 means that the value fits into one record. Readers get a
	// value whole or not at all.
	Chunks int
	// Compressed values are sent as gzip. The uncompressed JSON may be up to 16 MiB.
	Compressed bool
	// Lazy is for a value that all nodes publish after the same event. In a cluster of more than 16 nodes, such a value
	// spreads slowly, in about 10 s. That keeps UDP gossip free for urgent values.
	Lazy bool
}

// Record returns the name of the record that holds the given chunk. Chunks are numbered from 0.
func (s Spec) Record(chunk int) string {
	if s.Chunks == 0 {
		return s.Name
	}
	return fmt.Sprint(s.Name, "/", chunk)
}

func (s Spec) records() int { return max(1, s.Chunks) }

var declared []Spec

func declare(s Spec) Spec {
	declared = append(declared, s)
	return s
}

// declareShards splits one large set into n independent topics, so that a change resends only one topic.
func declareShards(name string, n int) (all []Spec) {
	for i := range n {
		all = append(all, declare(Spec{Name: fmt.Sprint(name, ".", i)}))
	}
	return all
}
