package ban

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// A kind says what created an entry. Each kind has its own share of the table, so that automatic bans of a botnet
// cannot evict an operator's bans.
type kind uint8

const (
	manual kind = iota
	automatic
	dryRun
	kinds
)

// shares holds the maximum number of table entries for each kind.
type shares [kinds]int

var defaultShares = shares{manual: 5000, automatic: 15_000, dryRun: 1000}

type key struct {
	Network netip.Prefix `json:"n"`
	Kind    kind         `json:"k,omitempty"`
}

// An entry records the latest ban or unban of a network. Times are Unix milliseconds.
type entry struct {
	key
	// Kept is the time when all nodes delete the entry. It is also the entry's version: the greater value wins.
	//
	// Normally Kept is the ban's expiry. But a new entry must outlive the entry that it replaces, or gossip could bring
	// the old one back. So Kept is always later than the old entry's Kept. For example, if an operator lifts a ban that
	// runs until 12:00, the unban is kept until just after 12:00.
	Kept   int64  `json:"v"`
	Until  int64  `json:"u,omitempty"` // when the ban expires, or 0 if it was removed
	Reason string `json:"r,omitempty"`
	By     string `json:"b,omitempty"` // the user or the rule
	Node   string `json:"o,omitempty"`
}

// compare defines a total order on entries. It compares their versions (the Kept field) first.
func compare(a, b entry) int {
	if a.Kept != b.Kept {
		return cmp.Compare(a.Kept, b.Kept)
	}
	return cmp.Or(cmp.Compare(a.Until, b.Until), compareKeys(a.key, b.key), cmp.Compare(a.Node, b.Node),
		cmp.Compare(a.By, b.By), cmp.Compare(a.Reason, b.Reason))
}

func compareKeys(a, b key) int {
	return cmp.Or(a.Network.Compare(b.Network), cmp.Compare(a.Kind, b.Kind))
}

func (e entry) isValid() bool {
	return e.Kind < kinds && e.Network.IsValid() && e.Network == e.Network.Masked() && e.Until <= e.Kept && e.Kept < 1<<47
}

func (e entry) public() api.Ban {
	b := api.Ban{Network: e.Network, Until: time.UnixMilli(e.Until).UTC(), Reason: e.Reason, By: e.By + " on " + e.Node}
	if e.Kind != manual {
		b.Rule, b.By = e.By, "rule "+b.By
	}
	if e.Kind == dryRun {
		b.Inactive = "dry run"
	}
	return b
}

// A table holds the winning entry (see compare) for each key. Its content does not depend on the order of merge and
// trim calls.
type table map[key]entry

// successor returns e with a version high enough to replace the table's current entry.
func (t table) successor(e entry) entry {
	e.Kept = max(e.Until, t[e.key].Kept+1)
	return e
}

// merge adds the entries that are valid, unexpired and newer than the table's, and reports whether there were any.
func (t table) merge(entries []entry, now int64) (changed bool) {
	for _, e := range entries {
		if e.Kept > now && e.isValid() && !t.has(e) {
			t[e.key], changed = e, true
		}
	}
	return changed
}

// has reports whether the table contains e, or a newer entry for the same key.
func (t table) has(e entry) bool { return compare(t[e.key], e) >= 0 }

// trim deletes expired entries. If there are too many entries of one kind, it also evicts those that expire soonest.
//
// Gossip cannot bring an evicted entry back. The table stays full until one of the remaining entries expires, and the
// evicted entry has expired by then.
func (t table) trim(most shares, now int64) {
	maps.DeleteFunc(t, func(_ key, e entry) bool { return e.Kept <= now })
	for k := range kinds {
		if excess := t.count(k) - most[k]; excess > 0 {
			all := slices.DeleteFunc(slices.Collect(maps.Values(t)), func(e entry) bool { return e.Kind != k })
			slices.SortFunc(all, compare)
			for _, e := range all[:excess] {
				delete(t, e.key)
			}
		}
	}
}

func (t table) count(of kind) (n int) {
	for k := range t {
		if k.Kind == of {
			n++
		}
	}
	return n
}

// sorted returns the entries by network.
func (t table) sorted() []entry {
	return slices.SortedFunc(maps.Values(t), func(a, b entry) int { return compareKeys(a.key, b.key) })
}
