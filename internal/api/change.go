package api

import (
	"bytes"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// ChangeOptions control how a node carries out a requested change.
type ChangeOptions struct {
	By      string        // the requesting user, for the history and the log
	Reason  string        // optional text for the history
	Match   string        // if set, reject the change unless this generation is running
	DryRun  bool          // report the effect without a change
	Force   bool          // apply the change even if lbd knows that requests will fail as a result
	Confirm time.Duration // if not 0, revert the change unless it is confirmed within this time
	Request string        // optional ID; an edit of the shared configuration takes effect at most once per ID
}

// Draft is a new text for the shared configuration, with the files that it names.
type Draft struct {
	Text []byte `json:"text"`
	Name string `json:"-"` // the name to show for Text in error messages
	// Files is keyed by the file names used in Text. A file that is omitted keeps its current content in the shared
	// configuration.
	Files map[string]File `json:"files,omitempty"`
	// Registered is set only for a backup.
	Registered []Registration `json:"-"`
}

// File is the content of a file that a configuration names. For a directory, the content is its listing; see package
// certfile.
type File struct {
	Content []byte `json:"content"`
	// ByPut is set in the shared configuration if `lbctl config put` wrote the file last.
	ByPut bool `json:"-"`
	// Earlier is set in the shared configuration if the node that follows the file wrote it last. It has digests of the
	// contents that this node has replaced.
	Earlier [][8]byte `json:"-"`
	// IsDamaged is set in the shared configuration while a followed file that both grants access and has another use is bad.
	// Content is then its last good content, and Present is what admits clients; see config.Present.
	IsDamaged bool   `json:"-"`
	Present   []byte `json:"-"`
}

// HasContentOf reports whether two files have the same effect.
func (f File) HasContentOf(other File) bool {
	return bytes.Equal(f.Content, other.Content) && f.IsDamaged == other.IsDamaged && bytes.Equal(f.Present, other.Present)
}

// MaxSharedBytes limits the total size of the files in a shared configuration.
const MaxSharedBytes = 64 << 20

// NamedFiles lists the files that a client sends with a Draft.
type NamedFiles struct {
	Names     []string `json:"names"`     // directory names end with a slash
	Directory string   `json:"directory"` // the directory that holds the node's configuration file
	// VariablesFile is the node's node.variables_file, for a client on the same host.
	VariablesFile string `json:"variables_file,omitempty"`
	// Differing lists the files whose contents on the node's disk differ from the shared copies.
	Differing []string `json:"differing,omitempty"`
	// Shared is false while each node reads all files from its own disk.
	Shared bool `json:"shared,omitempty"`
}

// ChangeResult is the result of an accepted change of the configuration.
type ChangeResult struct {
	Generation state.Generation `json:"generation"` // the generation now running
	Changed    bool             `json:"changed"`
	DryRun     bool             `json:"dry_run,omitempty"`
	Changes    []Difference     `json:"changes,omitempty"`
	// File is the configuration file that a command for a backend has edited, or would edit without DryRun.
	File string `json:"file,omitempty"`
	// Followed lists the files whose changes on this node's disk reach all nodes: all of them after an adoption, and the new
	// ones after an apply or a restore.
	Followed []string `json:"followed,omitempty"`
	// Unfollowed is set by an adoption. It lists the other shared files, whose copies on this node's disk have no
	// effect. Each element holds the arguments of one `lbctl config put`, as NAME or NAME=PATH.
	Unfollowed [][]string `json:"unfollowed,omitempty"`
	// Notes are the remarks that `lbd validate` would print for the new configuration.
	Notes []*config.Error `json:"notes,omitempty"`
	// Fatal lists problems so serious that the change is normally rejected with an error. So the field is only ever set
	// in the result of a diff or of a forced change.
	Fatal []string `json:"fatal,omitempty"`
	// NotInForce says which files a reload has not applied, and why. The rest of the reload is in force.
	NotInForce []string `json:"not_in_force,omitempty"`
	// Some configuration keys take effect only in new lbd processes. Upgrade lists those that this reload has changed.
	// lbd replaces its processes after sending this response. To learn whether that worked, repeat the request with the
	// same request_id.
	Upgrade []string      `json:"upgrade,omitempty"`
	Workers []BuildResult `json:"workers,omitempty"`
	Trial   *Trial        `json:"trial,omitempty"` // nil unless the change must be confirmed
	Nodes   []NodeResult  `json:"nodes,omitempty"` // results of the other nodes of the cluster
}

// Difference is one difference between two configurations, with its effect on traffic.
type Difference struct {
	// Path is the changed key, such as pools.app.backends.127.0.0.1:9001.weight or routes.2.pool. List positions start
	// at 1.
	Path   string `json:"path"`
	Text   string `json:"text"`
	Breaks string `json:"breaks,omitempty"` // the effect on clients; empty if there is none
}

// BuildResult is the result of one worker that built a configuration.
type BuildResult struct {
	Worker string        `json:"worker"` // the worker's name, such as 2.0
	PID    int           `json:"pid"`
	OK     bool          `json:"ok"`
	Took   time.Duration `json:"took_ns"`
	Error  string        `json:"error,omitempty"`
}

// NodeResult is the result of a change on one node of the cluster.
type NodeResult struct {
	Node string `json:"node"`
	// State is the outcome on that node. A cache purge uses the Purge constants, such as PurgeDone. An edit of the
	// shared configuration uses the Edit constants below. Of those, "pending" means that no result arrived in time, and
	// "independent" means that the node is configured by its own file.
	State  string `json:"state"`
	Detail string `json:"detail,omitempty"`
}

// The values of NodeResult.State for an edit of the shared configuration.
const (
	EditApplied     = "applied"
	EditAccepted    = "accepted" // in a dry run
	EditRejected    = "rejected"
	EditPending     = "pending"
	EditIndependent = "independent"
	EditUnreachable = "unreachable"
)

// Lagging returns the nodes that have rejected the change or have not reported a result in time.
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

// Drift describes a revision of the shared configuration that a node cannot build.
type Drift struct {
	SharedGeneration state.Generation `json:"shared_generation"`
	Text             string           `json:"text"` // the error, with its line
}

// HistoryEntry describes a saved generation.
type HistoryEntry struct {
	Generation state.Generation `json:"generation"`
	Time       time.Time        `json:"time"`
	By         string           `json:"by"`               // such as "root, uid 0 (pid 4711)"
	Action     string           `json:"action"`           // such as "apply" or "rollback to 41@edge-1"
	Reason     string           `json:"reason,omitempty"` // the text of --reason
	Owner      string           `json:"owner"`            // where the objects are defined: file | shared
	Current    bool             `json:"current"`
	Bytes      int              `json:"bytes"`
	Error      string           `json:"error,omitempty"` // why the entry cannot be read
}

// BackendEdit is a change to one backend in the configuration, or among the registered backends.
type BackendEdit struct {
	Action string          `json:"action"` // add | set | remove
	ID     terms.BackendID `json:"id"`
	Weight *int            `json:"weight,omitempty"`
	Backup *bool           `json:"backup,omitempty"`
	// RegisteredOnly makes the command fail rather than edit the configuration. The deploy socket sets it.
	RegisteredOnly bool `json:"-"`
}

// Registration is a backend that a command has added to a pool with the key `register`.
type Registration struct {
	ID     terms.BackendID `json:"id"`
	Weight int             `json:"weight"`
	Backup bool            `json:"backup,omitempty"`
	By     string          `json:"by"` // the user and the node of the last change
}

// BackendOverride changes the operator override of a backend. A nil field leaves its part
// unchanged.
type BackendOverride struct {
	ID          terms.BackendID `json:"id"`
	Drain       *bool           `json:"drain,omitempty"`
	Disable     *bool           `json:"disable,omitempty"`
	Weight      *int            `json:"weight,omitempty"`
	ClearWeight bool            `json:"clear_weight,omitempty"` // use the configured weight again
	Node        string          `json:"node,omitempty"`         // if set, limits the change to this node
}

// MaxWeight is the highest weight of a backend.
const MaxWeight = 1000

// CheckProgress says whether a backend has passed its health check on one node, since it last entered service.
type CheckProgress struct {
	Node   string `json:"node"`
	State  string `json:"state"`            // passed | waiting | unused | pending | unreachable
	Detail string `json:"detail,omitempty"` // the reason for the state, such as the error of the last probe
}

// The values of CheckProgress.State.
const (
	CheckPassed      = "passed"  // the backend gets traffic; a backend without a check passes at once
	CheckWaiting     = "waiting" // the backend has yet to pass
	CheckUnused      = "unused"  // the backend gets no traffic for another reason, for example because it is a standby
	CheckPending     = "pending" // the node is alive, but has not answered
	CheckUnreachable = "unreachable"
)

// DrainProgress is the state of a backend's drain on one node.
type DrainProgress struct {
	Node   string `json:"node"`
	State  string `json:"state"`  // none | pending | busy | empty | unreachable
	Active int    `json:"active"` // requests and tunnels in progress
	// Uncounted is set if the backend may still have connections through an L4 service without NAT. Nodes do not count
	// such connections, so they are missing from Active.
	Uncounted bool `json:"uncounted,omitempty"`
	// Aborted counts the requests, tunnels and flows that the drain has ended by force.
	Aborted int `json:"aborted,omitempty"`
	// Unfinished is the part of Aborted that were ordinary requests, not tunnels, streams, TCP connections or flows.
	Unfinished int `json:"unfinished,omitempty"`
}

// The values of DrainProgress.State.
const (
	DrainNone        = "none"    // the backend is neither drained nor disabled there
	DrainPending     = "pending" // the node has not confirmed the drain
	DrainBusy        = "busy"    // the backend still has requests, sticky sessions or L4 connections
	DrainEmpty       = "empty"
	DrainUnreachable = "unreachable"
)
