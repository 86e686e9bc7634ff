package stats

import "net/netip"

// Bounds on what a worker reports.
const MaxOverloads, MaxHeavyClients = 256, 8

// Overload describes a pool whose requests wait, as one worker sees it.
type Overload struct {
	Pool string `json:"pool"`
	// Waiting counts the requests that are queued because the pool has reached its adaptive limit. Requests that are
	// queued because of other limits are counted in BackendLoad.Waiting.
	Waiting    int                `json:"waiting,omitempty"`
	InBackends bool               `json:"in_backends,omitempty"` // the latencies show a long queue inside the backends
	Adaptive   bool               `json:"adaptive,omitempty"`    // the pool sets `adaptive` and has no explicit limit
	HasQueue   bool               `json:"has_queue,omitempty"`   // see config.Pool.HasQueue
	Challenges bool               `json:"challenges,omitempty"`  // the filter challenge has turned on
	FromNew    int                `json:"from_new,omitempty"`    // the part of Requests from clients that the pool has not served recently
	Requests   int                `json:"requests"`              // requests that arrived recently
	Clients    map[netip.Addr]int `json:"clients,omitempty"`     // request counts of the busiest client networks

	// Of the attempts that have lasted for a second, SlowClients wait for their client to send or read. Unanswered
	// ones wait for a backend that has not responded to any later request either.
	SlowClients int  `json:"slow_clients,omitempty"`
	Unanswered  int  `json:"unanswered,omitempty"`
	Buffers     bool `json:"buffers,omitempty"` // the pool sets `buffer`
}
