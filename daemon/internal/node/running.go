package node

import (
	"crypto/sha256"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/netlist"
)

// running is the current configuration.
type running struct {
	source
	summary
	generation  Generation
	listed      *config.Config               // without discovered backends
	config      *config.Config               // with discovered backends
	found       []byte                       // the discovered backends, as JSON for the workers
	contents    map[string][]byte            // contents of its files
	blocked     netlist.Union                // of the files of protect.block
	known       map[string]*knownFile        // by name
	stamps      map[string]stamp             // of files that have these contents
	onDisk      []string                     // result of filesOnDisk
	parts       map[string]string            // result of ownParts
	digests     map[string][sha256.Size]byte // of listed, if ownParts needs them
	filesRead   bool                         // false: the change took over the contents, although files may be broken
	files       string                       // digest of the files
	pairs       []api.Certificate            // certificates in the files
	uncertified []routedHost                 // result of uncertifiedHosts
	badFiles    error                        // why some files keep their previous contents; set together with filesRead
	since       time.Time
	trial       *api.Trial // nil: no confirmation is pending
}

// name returns the generation that operators see. In a cluster with a store that is the revision, which is the same
// on all nodes; the field generation then counts only for the workers and data_dir.
func (r running) name() Generation {
	switch g := r.revision.Generation; {
	case g.IsZero():
		return r.generation
	case r.trial != nil: // after a revert, another text gets this number, and must not satisfy --if-match
		return Generation{Counter: g.Counter + 1, Node: r.generation.Node + "+unconfirmed"}
	default:
		return g
	}
}

// shownTrial returns the trial with the name of the generation that it restores.
func (r running) shownTrial() *api.Trial {
	if r.trial == nil || r.revision.Generation.IsZero() {
		return r.trial
	}
	return &api.Trial{Back: r.revision.Generation, Until: r.trial.Until, By: r.trial.By}
}
