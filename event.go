package lb

import (
	"time"
)

// Event is a state change that concerns operators: an ejection, a drain, an epoch, a
// fallback.
type Event struct {
	Seq     uint64    `json:"seq"` // number in the events of its node, from 1; 0: not recorded yet
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`    // noun.verb: backend.down, worker.exit, epoch.created
	Subject string    `json:"subject"` // the affected object
	Reason  Reason    `json:"reason,omitempty"`
	Detail  string    `json:"detail,omitempty"`
	Node    string    `json:"node,omitempty"` // only in the list of a cluster
}
