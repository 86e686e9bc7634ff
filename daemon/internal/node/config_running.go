package node

import (
	"crypto/sha256"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/netlist"
)

// running is a configuration together with its source text, its files and the data derived from them.
type running struct {
	source
	summary
	generation  Generation
	listed      *config.Config               // without discovered backends
	config      *config.Config               // with discovered backends
	found       []byte                       // the discovered backends, as JSON for the workers
	contents    map[string][]byte            // the contents of the files that the configuration names, by name
	blocked     netlist.Union                // the networks in the files of protect.block
	allowed     []netip.Prefix               // protect.allow with its files
	known       map[string]*knownFile        // data derived from each file, by name
	stamps      map[string]stamp             // each file's stamp at the time the file was read
	onDisk      []string                     // files that the shared configuration names but does not include
	parts       map[string]string            // digests for comparison with peers; see ownParts
	digests     map[string][sha256.Size]byte // listed.Digests(), cached for ownParts
	filesRead   bool                         // false if the change reused earlier contents without checking the files
	filesDigest string                       // digest of the files
	certs       []api.Certificate            // certificates in the files
	uncertified []routedHost                 // hosts that have a route but no certificate
	badFiles    error                        // why some files keep their previous contents; set together with filesRead
	refusals    config.Errors                // faults that only a new edit must not have
	blankGrants []string                     // files that grant access, but are empty
	isSaved     bool                         // the contents are those from before this process started
	since       time.Time
	trial       *api.Trial // nil unless a confirmation is pending

	registered registered.List      // config and found have those of its backends that listed admits
	unused     []UnusedRegistration // the others
}

// name returns the generation that operators see. In a cluster with a store, operators see the revision's generation,
// which is the same on all nodes. The field r.generation is then used only for the workers and data_dir.
func (r running) name() Generation {
	switch g := r.revision.Generation; {
	case g.IsZero():
		return r.generation
	// Add a suffix to the name of an unconfirmed change. Suppose that change 43 is reverted: the next edit is then also
	// numbered 43. Without the suffix, --if-match could not tell the two apart.
	case r.trial != nil:
		return Generation{Counter: g.Counter + 1, Node: r.generation.Node + "+unconfirmed"}
	default:
		return g
	}
}

// shownTrial returns the pending confirmation as operators should see it. Its Back field names the generation to revert
// to. In a cluster with a store, the result uses that generation's cluster-wide name; see running.name.
func (r running) shownTrial() *api.Trial {
	if r.trial == nil || r.revision.Generation.IsZero() {
		return r.trial
	}
	return &api.Trial{Back: r.revision.Generation, Until: r.trial.Until, By: r.trial.By}
}
