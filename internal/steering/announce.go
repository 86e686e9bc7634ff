package steering

import "net/netip"

// Assignment lists the VIPs for which this node should reply to ARP and neighbour discovery.
type Assignment struct {
	VIPs []netip.Addr
	// Inherited lists the VIPs that another node answered for until now. They are known to belong to the cluster, so no
	// conflict probe is necessary.
	Inherited []netip.Addr
	// Epoch identifies the list of members among which the VIPs were divided. When Epoch changes, the node announces
	// its VIPs again, because another node may have announced them in the meantime.
	Epoch uint64
	// Peers maps the MAC addresses of other nodes to their names. A reply from one of them is not a conflict.
	Peers map[string]string
}

// Claim is the state of a VIP for which this node replies, or tries to.
type Claim struct {
	VIP   netip.Addr `json:"vip"`
	State ClaimState `json:"state"`
	MAC   string     `json:"mac,omitempty"` // address of a host outside the cluster that replies for the VIP
	Rival Rival      `json:"rival,omitzero"`
}

// Rival is a node that holds a VIP in place of the assigned node, with which it cannot gossip.
type Rival struct {
	Node   string `json:"node"`
	Reason string `json:"reason"` // why it keeps the VIP, as the rest of a sentence: "is fitter to serve"
}

// ClaimState is the state of a Claim.
type ClaimState string

// The states of a claim.
const (
	ClaimProbing  ClaimState = "probing"  // the node checks whether another host has the address
	ClaimReplying ClaimState = "replying" // the node replies for the VIP
	ClaimYielding ClaimState = "yielding" // the node still replies, while another node takes over
	ClaimConflict ClaimState = "conflict" // a host outside the cluster has the address
	ClaimAbsent   ClaimState = "absent"   // only in Reach: no node has a claim
)

// ClaimReport describes the claims of this node.
type ClaimReport struct {
	Claims    []Claim           // sorted by VIP
	MACs      map[string]string // MAC address of each interface whose link is up, by name
	Down      int               // number of interfaces whose link is down
	Problems  []string
	Conflicts uint64 // total since the start
}

// Reach describes how packets to a VIP find the nodes.
type Reach struct {
	VIP     netip.Addr `json:"vip"`
	Nodes   []string   `json:"nodes"`             // the nodes that answer ARP or neighbour discovery for the VIP
	Foreign string     `json:"foreign,omitempty"` // MAC address of a host outside the cluster that has the address
	Routed  bool       `json:"routed,omitempty"`  // this node announces a route for the VIP to its routers
	// Claim says how far the claim has come while Nodes is empty. It is set only with announce.l2.
	Claim ClaimState `json:"claim,omitempty"`
	Rival Rival      `json:"rival,omitzero"`
}
