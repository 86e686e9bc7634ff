package stats

import "net/netip"

// Bounds on what a worker reports.
const MaxOverloads, MaxHeavyClients = 256, 8

// Overload describes a pool whose requests wait, as one worker sees it.
type Overload struct {
	Pool       string             `json:"pool"`
	Waiting    int                `json:"waiting,omitempty"`     // for the adaptive limit; BackendLoad.Waiting counts those at other limits
	InBackends bool               `json:"in_backends,omitempty"` // the latencies show a long queue inside the backends
	Adaptive   bool               `json:"adaptive,omitempty"`    // the pool has that key, and no explicit limit
	Requests   int                `json:"requests"`              // how many have come recently
	Clients    map[netip.Addr]int `json:"clients,omitempty"`     // the networks that have sent the most of them
}
