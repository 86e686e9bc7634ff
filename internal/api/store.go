package api

import (
	"errors"
	"time"
)

// ErrNoStore reports that no node of the cluster has a store for the shared configuration.
var ErrNoStore = errors.New("the cluster has no store; `lbctl config adopt` creates one")

// StoreStatus is one node's view of the store. The store is an etcd cluster that puts all edits of the shared
// configuration in a single order.
type StoreStatus struct {
	// External is set if the cluster.store key names an existing etcd cluster, whose members lbd does not manage.
	External    bool          `json:"external,omitempty"`
	Incarnation uint64        `json:"incarnation"` // rises with each `lbctl cluster recover`
	Quorum      bool          `json:"quorum"`      // a leader answered the last probe
	Members     []StoreMember `json:"members,omitempty"`
	Error       string        `json:"error,omitempty"` // why the last probe failed
	Local       string        `json:"local,omitempty"` // why this node cannot run an etcd member
	// Missing is how many more voters the store should have. It stays 0 until the shortage has lasted a minute.
	Missing int       `json:"missing,omitempty"`
	Ports   string    `json:"-"` // the TCP ports of this node's member, such as "7948 and 7949"
	Probed  time.Time `json:"-"` // the start of the last probe
	// Lost is set if the quorum has been missing for longer than an election or a start-up takes. There is then no
	// point in making an edit wait for it.
	Lost bool `json:"-"`
}

// Voters returns how many voting members are running, and how many there are in total.
func (s StoreStatus) Voters() (alive, all int) {
	for _, m := range s.Members {
		if m.Learner {
			continue
		}
		all++
		if m.Alive {
			alive++
		}
	}
	return alive, all
}

// StoreMember is a node that runs lbd-store.
type StoreMember struct {
	Node    string `json:"node"`
	Learner bool   `json:"learner,omitempty"` // it receives the log, and has no vote yet
	Leader  bool   `json:"leader,omitempty"`
	Alive   bool   `json:"alive"`
}
