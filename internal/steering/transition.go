package steering

import "net/netip"

// A TCP service without NAT is in transition while places of its ring have a previous backend. The ring alone does
// not name the backend of a connection then, so the nodes exchange the types of this file.

// A Transition is that of one service on one node.
type Transition struct {
	VIP VIP `json:"vip"`
	// Avoids has the backends whose places only this node has given to others.
	Avoids []netip.Addr `json:"avoids,omitempty"`
}

// RecordedFlows has the open connections to one backend that began during a Transition.
type RecordedFlows struct {
	VIP     VIP
	Backend netip.Addr
	Hashes  []uint64 // of their addresses and ports, with the seed of the cluster
}

// A Ring describes the places of a service for a node that joins.
type Ring struct {
	VIP      VIP
	Digest   uint64       // of the backends that get new connections in the cluster, with their weights
	Backends []netip.Addr // of the service
	// Previous has for each of the Rows places 0, or 1 + the index of its previous backend. It is nil if all are 0.
	Previous []uint16
}
