package api

import (
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
)

// ChangeOptions are the conditions of a requested change of a node.
type ChangeOptions struct {
	By      string        // the requesting user, for the history and the log
	Match   string        // reject the change unless this generation runs; "": any
	DryRun  bool          // report the effect without a change
	Force   bool          // make the change although lbd knows that it makes requests fail
	Confirm time.Duration // revert the change unless it is confirmed in this time; 0: keep it
	Request string        // an edit of a cluster's document takes effect at most once per ID; "": no ID
}

// Draft is a new text for the shared configuration, with the files that it names.
type Draft struct {
	Text []byte `json:"text"`
	Name string `json:"-"` // of the text in errors
	// Files are by their names in Text. One that is missing keeps the content that the shared configuration has.
	Files map[string]File `json:"files,omitempty"`
}

// File is the content of a file that a configuration names. That of a directory is its listing, see package certfile.
type File struct {
	Content []byte `json:"content"`
}

// MaxSharedBytes bounds the contents of all files of a shared configuration.
const MaxSharedBytes = 64 << 20

// NamedFiles lists the files that a client sends with a Draft.
type NamedFiles struct {
	Names     []string `json:"names"`     // that of a directory ends with a slash
	Directory string   `json:"directory"` // of the node's configuration file
	// Differing has the files whose contents on the node's disk are not the shared ones.
	Differing []string `json:"differing,omitempty"`
	// Shared is false while each node reads all files from its own disk.
	Shared bool `json:"shared,omitempty"`
}

// ChangeResult is the result of an accepted change of the configuration.
type ChangeResult struct {
	Generation state.Generation `json:"generation"` // the running one
	Changed    bool             `json:"changed"`
	DryRun     bool             `json:"dry_run,omitempty"`
	Changes    []Difference     `json:"changes,omitempty"`
	// Notes are those that `lbd validate` has for the new configuration.
	Notes []*config.Error `json:"notes,omitempty"`
	// Fatal says why the change needs force. Only a diff or a forced change returns it; any other fails.
	Fatal []string `json:"fatal,omitempty"`
	// NotInForce says which files a reload has not applied, and why. The rest of the reload is in force.
	NotInForce []string `json:"not_in_force,omitempty"`
	// Upgrade has the keys for which a reload replaces the processes of lbd. It does so after this response; the same
	// request with the same request_id then gets the result.
	Upgrade []string      `json:"upgrade,omitempty"`
	Workers []BuildResult `json:"workers,omitempty"`
	Trial   *Trial        `json:"trial,omitempty"` // nil: no confirmation is necessary
	Nodes   []NodeResult  `json:"nodes,omitempty"` // results of the other nodes of the cluster
}

// Difference is one difference between two configurations, with its effect on traffic.
type Difference struct {
	Path   string `json:"path"` // pools.app.backends.127.0.0.1:9001.weight; routes.2.pool counts from 1
	Text   string `json:"text"`
	Breaks string `json:"breaks,omitempty"` // "": no effect on clients
}

// BuildResult is the result of one worker that built a configuration.
type BuildResult struct {
	Worker string        `json:"worker"` // Worker.Name
	PID    int           `json:"pid"`
	OK     bool          `json:"ok"`
	Took   time.Duration `json:"took_ns"`
	Error  string        `json:"error,omitempty"`
}

// NodeResult is the result of a change on one node of the cluster.
type NodeResult struct {
	Node string `json:"node"`
	// State of an edit of the document is "applied", "accepted" (by a dry run), "rejected", "pending" (no result in time),
	// "independent" (its file owns its objects) or "unreachable". A purge of the cache has
	// the states PurgeDone and following.
	State  string `json:"state"`
	Detail string `json:"detail,omitempty"`
}

// States of an edit of the document on a node.
const (
	EditApplied     = "applied"
	EditAccepted    = "accepted" // in a dry run
	EditRejected    = "rejected"
	EditPending     = "pending"
	EditIndependent = "independent"
	EditUnreachable = "unreachable"
)

// Lagging returns the live nodes that should run the change, and do not.
func (c ChangeResult) Lagging() (nodes []string) {
	for _, n := range c.Nodes {
		if n.State == EditRejected || n.State == EditPending {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// Trial is a change that is reverted unless an operator confirms it in time, in case the
// change cuts off the operator's access.
type Trial struct {
	Back  state.Generation `json:"back"` // the generation to restore
	Until time.Time        `json:"until"`
	By    string           `json:"by"`
}

// Drift is a document of the cluster that a node cannot build.
type Drift struct {
	Document state.Generation `json:"shared_generation"`
	Text     string           `json:"text"` // the error, with its line
}

// HistoryEntry describes a saved generation.
type HistoryEntry struct {
	Generation state.Generation `json:"generation"`
	Time       time.Time        `json:"time"`
	By         string           `json:"by"`     // such as "uid 0 (pid 4711)"
	Action     string           `json:"action"` // such as "apply" or "rollback to 41@edge-1"
	Owner      string           `json:"owner"`  // of the objects: file | shared
	Current    bool             `json:"current"`
	Bytes      int              `json:"bytes"`
	Error      string           `json:"error,omitempty"` // why the entry cannot be read
}

// BackendEdit is a change of one backend in the document.
type BackendEdit struct {
	Action string       `json:"action"` // add | set | remove
	ID     lb.BackendID `json:"id"`
	Weight *int         `json:"weight,omitempty"`
	Backup *bool        `json:"backup,omitempty"`
}

// BackendOverride changes the operator override of a backend. A nil field leaves its part
// unchanged.
type BackendOverride struct {
	ID          lb.BackendID `json:"id"`
	Drain       *bool        `json:"drain,omitempty"`
	Disable     *bool        `json:"disable,omitempty"`
	Weight      *int         `json:"weight,omitempty"`
	ClearWeight bool         `json:"clear_weight,omitempty"` // use the configured weight again
	Node        string       `json:"node,omitempty"`         // limits the change to this node; "": all nodes
}

// MaxWeight is the highest weight of a backend.
const MaxWeight = 1000

// DrainProgress is the state of a backend's drain on one node.
type DrainProgress struct {
	Node   string `json:"node"`
	State  string `json:"state"`  // none | pending | busy | empty | unreachable
	Active int    `json:"active"` // requests and tunnels in progress
	// Uncounted is set while an L4 service without NAT still forwards the open connections, which Active lacks.
	Uncounted bool `json:"uncounted,omitempty"`
}

// The values of DrainProgress.State.
const (
	DrainNone        = "none"    // the backend is neither drained nor disabled there
	DrainPending     = "pending" // the node has not confirmed the drain
	DrainBusy        = "busy"    // requests, sticky sessions or connections of services are left
	DrainEmpty       = "empty"
	DrainUnreachable = "unreachable"
)
