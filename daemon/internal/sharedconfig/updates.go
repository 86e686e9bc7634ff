package sharedconfig

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/state"
)

// An update is a revision in which lbd shares files that have changed on a node's disk. A list may change every minute,
// and would soon push the operators' edits out of the history. So an update replaces one that directly precedes it, and
// the limits of the history count only the other revisions.

func (e Entry) isUpdate() bool { return !e.Edited.IsZero() }

// Continues reports whether e is the named generation, or follows it after nothing but updates.
func (e Entry) Continues(generation string) bool {
	var g state.Generation
	if g.UnmarshalText([]byte(generation)) != nil {
		return false
	}
	return g == e.Generation || e.isUpdate() && (g == e.Edited || e.Edited.Counter < g.Counter && g.Counter < e.Generation.Counter)
}

// dropUpdate returns the operations that delete head, if both it and the next revision are updates.
func (k keys) dropUpdate(head, next Entry) []clientv3.Op {
	if !head.isUpdate() || !next.isUpdate() || head.Files == next.Files {
		return nil
	}
	return []clientv3.Op{
		clientv3.OpDelete(k.numbered("log", head.Generation.Counter)), clientv3.OpDelete(k.text(head), clientv3.WithPrefix()),
		clientv3.OpDelete(k.fileKey(head.Files)), clientv3.OpDelete(k.files(head.Files), clientv3.WithPrefix()),
	}
}

// keptFrom has the numbers of the oldest revisions whose text and log entry stay in the store.
type keptFrom struct{ text, log uint64 }

// oldestKept returns what stays when e becomes the head, if there is room for so many texts.
func (r *Replica) oldestKept(ctx context.Context, e Entry, texts int) (keptFrom, error) {
	if n := e.Generation.Counter; !e.AfterUpdate {
		return keptFrom{firstOfLast(uint64(texts), n), firstOfLast(keptEntries, n)}, nil
	}
	history, err := r.History(ctx)
	var oldest keptFrom
	edits := 0
	for _, one := range append([]Entry{e}, history...) {
		if one.isUpdate() {
			continue
		}
		edits++
		switch edits {
		case texts:
			oldest.text = one.Generation.Counter
		case keptEntries:
			oldest.log = one.Generation.Counter
		}
	}
	return oldest, err
}

// firstOfLast returns the first of the last n numbers up to newest.
func firstOfLast(n, newest uint64) uint64 { return max(newest+1, n) - n }
