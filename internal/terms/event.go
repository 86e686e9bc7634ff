package terms

import (
	"time"

	"github.com/cirque-lb/lb"
)

// Event is a state change that operators care about, such as an ejection, a drain, a new epoch or a fallback.
type Event struct {
	Seq     uint64    `json:"seq"` // position among the node's events, from 1; 0 until the event is recorded
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`    // in the form noun.verb, such as backend.down, worker.exit or epoch.created
	Subject string    `json:"subject"` // the affected object
	Reason  lb.Reason `json:"reason,omitempty"`
	Detail  string    `json:"detail,omitempty"`
	Node    string    `json:"node,omitempty"` // set only in a list of events from the whole cluster
}
