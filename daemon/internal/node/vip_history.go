package node

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/steering"
)

// Normally a connection is served by the node that owns its row in the forwarding table. But some nodes may not serve
// the VIP, because they have not configured it (it is partially deployed) or have withdrawn it. New connections then
// end up on other nodes. Those nodes publish them as pinned flows, but that takes a while.
//
// To bridge the gap, lbd marks the VIP. For a marked VIP, the fast path also looks for connections on other nodes. The
// marks are saved in a file for the next supervisor.

// markFor is how long a VIP stays marked once all nodes serve it again. The countdown restarts as long as any node has
// pinned flows that it could not publish.
const markFor = 30 * time.Second

// vipHistory holds the marked VIPs. A VIP is marked if it is, or recently was, partially deployed (localOnly) or
// withdrawn. Owned by the loop in Node.Run.
type vipHistory struct {
	localOnly, withdrawn expiringSet[steering.VIP]
}

// savedVIPHistory is the content of the file Options.VIPHistory. It stores no times, because wall clocks can jump.
// Instead the next supervisor keeps each mark for a full markFor.
type savedVIPHistory struct {
	LocalOnly []steering.VIP `json:"local_only"`
	Withdrawn []steering.VIP `json:"withdrawn"`
}

// updateVIPHistory marks the VIPs that are partially deployed or withdrawn in s, and removes
// expired marks. It reports whether the set of marks changed.
func (n *Node) updateVIPHistory(s steering.Steering) (changed bool) {
	h, now := &n.vipHistory, n.opts.Now()
	until := now.Add(markFor)
	if n.pinned.ledger.HasExcess() || n.pinned.due {
		h.localOnly.keep(until, h.localOnly.list()...)
		h.withdrawn.keep(until, h.withdrawn.list()...)
	}
	if n.applied != nil && !slices.Equal(s.LocalOnly, n.applied.Steering.LocalOnly) {
		n.pinned.examineSoon()
	}
	changed = h.localOnly.keep(until, s.LocalOnly...)
	changed = h.withdrawn.keep(until, s.Withdrawn...) || changed
	changed = h.localOnly.expire(now) || changed
	changed = h.withdrawn.expire(now) || changed
	if !changed {
		return false
	}
	if err := h.save(n.opts.VIPHistory); err != nil {
		n.log.Warn("an upgrade may reset connections that began while a node lacked their VIP", "err", err)
	}
	return true
}

// save writes the marks to file. It does nothing if file is "".
func (h *vipHistory) save(file string) error {
	text, err := json.Marshal(savedVIPHistory{h.localOnly.list(), h.withdrawn.list()})
	if err != nil || file == "" {
		return err
	}
	return atomicfile.Write(file, text, 0o600)
}

func (n *Node) loadVIPHistory() {
	if n.opts.VIPHistory == "" {
		return
	}
	var saved savedVIPHistory
	text, err := datadir.ReadBounded(n.opts.VIPHistory, maxFile)
	if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("connections that began while a node lacked their VIP may be reset", "file", n.opts.VIPHistory, "err", err)
	}
	n.updateVIPHistory(steering.Steering{LocalOnly: saved.LocalOnly, Withdrawn: saved.Withdrawn})
}

// expiringSet is a set whose elements each have an expiry time. The zero value is empty.
type expiringSet[T comparable] map[T]time.Time

// keep adds elements or replaces their expiry time, and reports whether any is new.
func (e *expiringSet[T]) keep(until time.Time, elements ...T) (added bool) {
	if *e == nil {
		*e = expiringSet[T]{}
	}
	before := len(*e)
	for _, element := range elements {
		(*e)[element] = until
	}
	return len(*e) > before
}

// expire removes the expired elements, and reports whether there were any.
func (e expiringSet[T]) expire(now time.Time) (removed bool) {
	before := len(e)
	maps.DeleteFunc(e, func(_ T, until time.Time) bool { return now.After(until) })
	return len(e) < before
}

func (e expiringSet[T]) list() []T { return slices.Collect(maps.Keys(e)) }
