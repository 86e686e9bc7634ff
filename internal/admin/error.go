package admin

import (
	"cmp"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// Error codes of the admin API. Package config defines the codes for configuration errors.
const (
	CodeOwnedByFile = "LB5001" // the node is configured by its file, so the API cannot make this edit
	CodeNotFound    = "LB5002" // no such backend, pool, node, generation
	CodeConflict    = "LB5003" // If-Match names another generation
	CodeOtherNode   = "LB5004" // the command must be run on the node that it concerns
	CodeBusy        = "LB5005" // too many changes are waiting
	CodeState       = "LB5006" // the state cannot be saved
	CodeWorkers     = "LB5007" // a worker cannot build the configuration or bind its addresses
	CodeUpgrade     = "LB5008" // the new workers did not become ready
	CodeMissing     = "LB5009" // this node lacks the cluster, fast path or privilege that the request needs
	CodeRequest     = "LB5010" // the request is invalid
	CodeReadOnly    = "LB5011" // the address is read-only
	CodeInternal    = "LB5012" // an internal error of lbd
	CodeRejected    = "LB5013" // the configuration is invalid; Errors says where
	CodeLate        = "LB5014" // the change is saved, but some workers have not applied it yet
	CodeNoQuorum    = "LB5015" // the store of the cluster has no quorum; nothing was changed
	CodeUnknown     = "LB5016" // the change may or may not take effect
	CodeRestart     = "LB5017" // lbd stopped or was upgraded during the command, which can safely be sent again
)

// Error is the body of an application/problem+json response, and the error that a Client returns for such a response.
// Detail is at least one sentence, and Hint suggests the next step.
type Error struct {
	Type   string          `json:"type"`
	Title  string          `json:"title"`
	Status int             `json:"status"`
	Detail string          `json:"detail"`
	Code   string          `json:"code"`
	Hint   string          `json:"hint,omitempty"`
	Errors []*config.Error `json:"errors,omitempty"` // the errors in a rejected configuration, with their positions
	// Workers lists each worker's result, if any worker rejected the configuration.
	Workers []api.BuildResult `json:"workers,omitempty"`
	// Brief is Detail without any values from the configuration, or "" if Detail contains no such values. Brief is
	// meant for logs, and is not sent over the admin socket.
	Brief string `json:"-"`
}

func (e *Error) Error() string { return e.Code + " " + e.Detail }

// Public returns the error's text without any values from the configuration. Use it in logs, and in responses to
// clients that have only read access to the admin API.
func (e *Error) Public() string { return e.Code + " " + cmp.Or(e.Brief, e.Detail) }
