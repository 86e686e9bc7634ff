package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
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

// Compare orders generations: the last writer wins, ties go by name.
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

// Edition identifies a version of the document that the nodes of a cluster share, which has
// their listeners, routes, pools and services. A reload of the settings of a node creates
// another generation with the same edition.
type Edition struct {
	Generation Generation   `json:"generation"`
	Past       []Generation `json:"past,omitempty"` // versions that it builds on, newest first, at most MaxPast
	Time       time.Time    `json:"time"`           // by the author's clock; displayed, never compared
	By         string       `json:"by"`
	Action     string       `json:"action"`
	Seal       string       `json:"seal,omitempty"` // signature of the author, for the cluster
}

// MaxPast bounds Edition.Past.
const MaxPast = 50

// Follows reports whether the author of e knew g. It assumes so if g is older than the
// versions that Past has room for.
func (e Edition) Follows(g Generation) bool {
	if len(e.Past) >= MaxPast && g.Counter <= e.Past[len(e.Past)-1].Counter {
		return true
	}
	return g.IsZero() || slices.Contains(e.Past, g)
}

// Document is an edition with its text.
type Document struct {
	Edition
	Text []byte
}

// Digest identifies the seal and the text.
func (d Document) Digest() string {
	h := sha256.New()
	h.Write([]byte(d.Seal))
	h.Write(d.Text)
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Compare orders versions. Two versions of one generation, which a node with lost state can
// produce, are ordered by their digests, equally on every node.
func (d Document) Compare(o Document) int {
	if c := d.Generation.Compare(o.Generation); c != 0 {
		return c
	}
	return cmp.Compare(d.Digest(), o.Digest())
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
}

// IsZero reports whether r names nothing.
func (r Revision) IsZero() bool { return r == Revision{} }

// Compare orders revisions. An edit in a recovered store is newer than all edits in the stores before it.
func (r Revision) Compare(o Revision) int {
	return cmp.Or(cmp.Compare(r.Incarnation, o.Incarnation), r.Inherited.Compare(o.Inherited),
		cmp.Compare(r.Generation.Counter, o.Generation.Counter))
}
