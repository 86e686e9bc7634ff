package state

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Generation names one edit of the configuration by a counter and by the node that made the edit. The text form is
// "42@edge-1".
type Generation struct {
	Counter uint64
	Node    string
}

func (g Generation) String() string { return strconv.FormatUint(g.Counter, 10) + "@" + g.Node }

// IsZero reports whether g is the zero value, which names no generation.
func (g Generation) IsZero() bool { return g == Generation{} }

// Compare orders generations by counter, and then by node name.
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

// Revision identifies a version of a cluster's shared configuration, which holds the listeners, routes, pools and
// services. Reloading a node's settings does not change the revision.
type Revision struct {
	// Generation is the name that operators see. It consists of the revision's number and the node on which the edit
	// was made. Generation is zero until the shared configuration is in a store.
	Generation Generation `json:"generation,omitzero"`
	// Incarnation identifies the store in which the edit was committed; a recovered store has a higher number. It is 0
	// for an edit made without a store.
	Incarnation uint64 `json:"incarnation,omitempty"`
	// Inherited is set for an edit that a node made without a store. It holds the node's own generation for that edit.
	Inherited Generation `json:"inherited,omitzero"`
	// Adoption is the revision number of the latest `lbctl config adopt`. That command switches all nodes from their
	// own files to the shared configuration.
	Adoption uint64 `json:"adoption,omitempty"`
	// Origin is a random ID that is chosen for the first revision in a store, and kept by all later ones.
	Origin string `json:"origin,omitempty"`
}

// Unrelated reports whether the revisions belong to different shared configurations, so that comparing them is
// meaningless.
func (r Revision) Unrelated(o Revision) bool {
	return r.Origin != "" && o.Origin != "" && r.Origin != o.Origin
}

// IsZero reports whether r is the zero value, which names no revision.
func (r Revision) IsZero() bool { return r == Revision{} }

// Compare orders revisions. An edit in a recovered store is newer than all edits in earlier stores.
func (r Revision) Compare(o Revision) int {
	return cmp.Or(cmp.Compare(r.Incarnation, o.Incarnation), r.Inherited.Compare(o.Inherited),
		cmp.Compare(r.Generation.Counter, o.Generation.Counter))
}
