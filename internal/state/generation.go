package state

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Generation names one edit of the configuration: a counter and the node that
// made it. Its text form is "42@edge-1".
type Generation struct {
	Counter uint64
	Node    string
}

func (g Generation) String() string { return strconv.FormatUint(g.Counter, 10) + "@" + g.Node }

// IsZero reports whether g names nothing.
func (g Generation) IsZero() bool { return g == Generation{} }

// Compare orders generations by their counters, then by name.
func (g Generation) Compare(o Generation) int {
	return cmp.Or(cmp.Compare(g.Counter, o.Counter), cmp.Compare(g.Node, o.Node))
}

// MarshalText writes "42@edge-1".
func (g Generation) MarshalText() ([]byte, error) { return []byte(g.String()), nil }

// UnmarshalText reads "42@edge-1".
func (g *Generation) UnmarshalText(b []byte) error {
	counter, node, ok := strings.Cut(string(b), "@")
	n, err := strconv.ParseUint(counter, 10, 64)
	if !ok || node == "" || err != nil {
		return fmt.Errorf("%q is not a generation such as 42@edge-1", b)
	}
	*g = Generation{n, node}
	return nil
}

// Revision identifies a version of the document that the nodes of a cluster share, which has their listeners,
// routes, pools and services. A reload of the settings of a node keeps the revision.
type Revision struct {
	// Generation is the name that operators see: the number of the revision, and the node of its edit. It is zero
	// until a store has the document.
	Generation  Generation `json:"generation,omitzero"`
	Incarnation uint64     `json:"incarnation,omitempty"` // of the store that ordered the edit; 0: none did
	Inherited   Generation `json:"inherited,omitzero"`    // the generation of an edit that no store ordered
	Adoption    uint64     `json:"adoption,omitempty"`    // number of the last revision that switched all nodes from their files
	Origin      string     `json:"origin,omitempty"`      // random; chosen for the first revision in a store, and kept by all later ones
}

// Unrelated reports whether the revisions belong to different documents, so that their order means nothing.
func (r Revision) Unrelated(o Revision) bool {
	return r.Origin != "" && o.Origin != "" && r.Origin != o.Origin
}

// IsZero reports whether r names nothing.
func (r Revision) IsZero() bool { return r == Revision{} }

// Compare orders revisions. An edit in a recovered store is newer than all edits in the stores before it.
func (r Revision) Compare(o Revision) int {
	return cmp.Or(cmp.Compare(r.Incarnation, o.Incarnation), r.Inherited.Compare(o.Inherited),
		cmp.Compare(r.Generation.Counter, o.Generation.Counter))
}
