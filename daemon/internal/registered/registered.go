// Package registered has the list of backends that scripts have registered. The list is no part of the configuration's
// text, so a deploy of that text neither removes a registered backend nor brings back a retired one.
//
// Each node saves the list in its data directory. A cluster orders the changes in its store, and a node whose list the
// store lacks gives it back. This package decides which of two lists counts, without I/O. A List is immutable. Start at
// List.Next, then read List.IsAheadOf.
package registered

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// These limits keep a list within one request to the store, and one pool's script from filling it.
const (
	MaxPerPool = 1000
	MaxTotal   = 10_000

	keptRemovals = 32
	keptMerges   = 64
)

// List is one version of the registered backends of all pools. The zero value is a list that has never changed.
type List struct {
	Version  Version            `json:"version"`
	Backends []api.Registration `json:"backends,omitempty"` // sorted by pool and address
	// Removals has the last backends that were removed, each with who did so, newest first. They are for the events of
	// other nodes, and for Offer.
	Removals []api.Registration `json:"removals,omitempty"`
	// Merged has the lists of other origins whose backends were added to this one, so that none is added twice.
	Merged []Version `json:"merged,omitempty"`
}

// Version identifies a List. Only versions of one origin have an order.
type Version struct {
	Origin      string `json:"origin"`                // random; the same for all versions that one node or one cluster writes
	Incarnation uint64 `json:"incarnation,omitempty"` // of the store that ordered the change; 0 on a single node
	Counter     uint64 `json:"counter"`
	// Change is random. It tells apart two versions with one counter, which a store from a backup can produce.
	Change string `json:"change"`
}

// Includes reports whether v is o or one of its successors.
func (v Version) Includes(o Version) bool {
	return o == Version{} || v.Origin == o.Origin && cmp.Or(cmp.Compare(v.Incarnation, o.Incarnation), cmp.Compare(v.Counter, o.Counter)) >= 0
}

// Lags reports whether o comes from a store, and has changes that v has yet to get from there.
func (v Version) Lags(o Version) bool {
	return o.IsStored() && (v == Version{} || v.Origin == o.Origin) && !v.Includes(o)
}

// IsStored reports whether a cluster's store has ordered this version.
func (v Version) IsStored() bool { return v.Incarnation > 0 }

// Next returns l with the backends and removals of edited, as a new version in a store of the given incarnation.
func (l List) Next(edited List, incarnation uint64) List {
	v := l.Version
	// A list gets a new origin when it enters or leaves a cluster, because both sides may then change it.
	if v.Origin == "" || v.IsStored() != (incarnation > 0) {
		v = Version{Origin: randomID()}
	}
	edited.Version = Version{Origin: v.Origin, Incarnation: max(v.Incarnation, incarnation), Counter: v.Counter + 1, Change: randomID()}
	return edited
}

func randomID() string { return rand.Text()[:12] }

// Find returns the registration of a backend.
func (l List) Find(id terms.BackendID) (_ api.Registration, ok bool) {
	if i, ok := l.search(id); ok {
		return l.Backends[i], true
	}
	return api.Registration{}, false
}

func (l List) search(id terms.BackendID) (int, bool) {
	return slices.BinarySearchFunc(l.Backends, id, func(r api.Registration, id terms.BackendID) int { return r.ID.Compare(id) })
}

// removal returns the last removal of a backend. If that is not known, the result has only the ID.
func (l List) removal(id terms.BackendID) (_ api.Registration, isKnown bool) {
	if i := slices.IndexFunc(l.Removals, func(r api.Registration) bool { return r.ID == id }); i >= 0 {
		return l.Removals[i], true
	}
	return api.Registration{ID: id}, false
}

// With returns the list in which r is added, or replaces an earlier registration. Like Without and WithMissing, it returns
// l if nothing changes, and otherwise the next version of a single node.
func (l List) With(r api.Registration) List {
	edited := l
	switch i, exists := l.search(r.ID); {
	case !exists:
		edited.Backends = slices.Insert(slices.Clone(l.Backends), i, r)
	case l.Backends[i].Weight == r.Weight && l.Backends[i].Backup == r.Backup:
		return l
	default:
		edited.Backends = slices.Clone(l.Backends)
		edited.Backends[i] = r
	}
	return l.Next(edited, 0)
}

// Without returns the list from which a user has removed a backend.
func (l List) Without(id terms.BackendID, by string) List {
	i, exists := l.search(id)
	if !exists {
		return l
	}
	edited := l
	edited.Backends = slices.Delete(slices.Clone(l.Backends), i, i+1)
	edited.Removals = append([]api.Registration{{ID: id, By: by}}, l.Removals[:min(len(l.Removals), keptRemovals-1)]...)
	return l.Next(edited, 0)
}

// WithMissing returns the list that also has those of some backends that it lacks.
func (l List) WithMissing(some []api.Registration) List {
	edited := l
	edited.Backends = slices.Concat(l.Backends, some)
	slices.SortStableFunc(edited.Backends, func(a, b api.Registration) int { return a.ID.Compare(b.ID) })
	edited.Backends = slices.CompactFunc(edited.Backends, func(a, b api.Registration) bool { return a.ID == b.ID })
	if len(edited.Backends) == len(l.Backends) {
		return l
	}
	return l.Next(edited, 0)
}

// CheckGrowth fails if l has grown beyond a limit. Lists that were merged may be longer, and can still shrink.
func (l List) CheckGrowth(before List) error {
	if len(l.Backends) > max(MaxTotal, len(before.Backends)) {
		return fmt.Errorf("all pools together can have at most %d registered backends", MaxTotal)
	}
	had := before.countByPool()
	for pool, count := range l.countByPool() {
		if count > max(MaxPerPool, had[pool]) {
			return fmt.Errorf("pool %s can have at most %d registered backends", pool, MaxPerPool)
		}
	}
	return nil
}

func (l List) countByPool() map[string]int {
	counts := map[string]int{}
	for _, r := range l.Backends {
		counts[r.ID.Pool]++
	}
	return counts
}

// IsAheadOf reports whether a node's list has changes that the store's list lacks. That happens when a single node joins a
// cluster, and when a store has lost data.
func (l List) IsAheadOf(stored List) bool {
	includesOwn := func(v Version) bool { return v.Includes(l.Version) }
	return !includesOwn(stored.Version) && !slices.ContainsFunc(stored.Merged, includesOwn)
}

// Needs reports whether a node should replace its list with the store's.
func (l List) Needs(stored List) bool { return l.Version != stored.Version && !l.IsAheadOf(stored) }

// Offer returns what a store should have in place of a list that l is ahead of. A later version replaces an earlier one.
// Of unrelated lists nobody can tell which is newer, so the result has the backends of both, except those that the store's
// list is known to have retired.
func (l List) Offer(stored List, incarnation uint64) List {
	if l.Version.IsStored() && l.Version.Includes(stored.Version) {
		return l
	}
	both := stored.WithMissing(slices.DeleteFunc(slices.Clone(l.Backends), func(r api.Registration) bool {
		_, isRetired := stored.removal(r.ID)
		return isRetired
	}))
	both.Merged = append([]Version{l.Version}, stored.Merged[:min(len(stored.Merged), keptMerges-1)]...)
	return stored.Next(both, incarnation)
}

// A Change is one difference between two lists.
type Change struct {
	Action string // add | set | remove
	// Registration is the backend after the change. For a removal, it has only ID and, if that is still known, By.
	api.Registration
}

// ChangesSince returns the changes that lead from an earlier list to l.
func (l List) ChangesSince(before List) (all []Change) {
	if l.Version == before.Version {
		return nil
	}
	for _, r := range l.Backends {
		if old, existed := before.Find(r.ID); !existed {
			all = append(all, Change{"add", r})
		} else if old != r {
			all = append(all, Change{"set", r})
		}
	}
	for _, old := range before.Backends {
		if _, stays := l.Find(old.ID); stays {
			continue
		}
		removal, _ := l.removal(old.ID)
		all = append(all, Change{"remove", removal})
	}
	return all
}
