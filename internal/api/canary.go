package api

import (
	"time"
)

// Canary is the progress of a canary release, in which a route with the `promote` key compares a new pool with a stable
// pool.
type Canary struct {
	Pool   string      `json:"pool"`
	Stable string      `json:"stable"`
	State  CanaryState `json:"state"`
	Share  float64     `json:"share"`            // fraction of the requests that the canary gets, 0 to 1
	Since  time.Time   `json:"since"`            // when the counting of the results began
	Reason string      `json:"reason,omitempty"` // explains State and Share
	// Failed is set after lbd has rolled the canary back automatically, until an operator acknowledges the rollback or
	// restarts the canary.
	Failed  bool   `json:"failed,omitempty"`
	Waiting string `json:"waiting,omitempty"` // what must happen before the next step
	Decider string `json:"decider,omitempty"` // the node that compares the pools; empty once the comparison has ended

	// Results of both pools on all nodes.
	Results       PoolResults `json:"results"`
	StableResults PoolResults `json:"stable_results"`
}

// CanaryState is the state of a Canary.
type CanaryState string

// The states of a canary.
const (
	CanaryRunning    CanaryState = "running"
	CanaryPaused     CanaryState = "paused" // its share stays as it is, but a rollback is still possible
	CanaryPromoted   CanaryState = "promoted"
	CanaryRolledBack CanaryState = "rolled back"
)

// CanaryCommand is an operator's command for a canary.
type CanaryCommand struct {
	Pool   string `json:"pool"`
	Action string `json:"action"` // pause | resume | promote | rollback | restart
}

// PoolResults summarises how one pool's requests have fared during a canary release.
type PoolResults struct {
	Requests uint64        `json:"requests"`
	Errors   uint64        `json:"errors"`
	Median   time.Duration `json:"median_ns"`
	P95      time.Duration `json:"p95_ns"`
}
