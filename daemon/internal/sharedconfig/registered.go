package sharedconfig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// The registered backends have one key beside the head. Their changes wait in the same queue as the other edits, but
// create no revision. Every write compares both keys, so an edit that relies on a registered backend cannot overtake its
// removal.

// keptReceipts is how many changes of the registered backends may come between a request and its repetition.
const keptReceipts = 200

func (k keys) registered() string { return string(k) + "registered" }

// registeredValue is the value of that key, which is stored compressed.
type registeredValue struct {
	registered.List
	Receipts []registeredReceipt `json:"receipts,omitempty"` // newest first

	packed []byte // the value as it was read
}

// registeredReceipt records that a request has changed the list. Both fields are digests.
type registeredReceipt struct {
	Request string `json:"request"`
	Command string `json:"command"`
}

func receiptOf(q Request) registeredReceipt {
	return registeredReceipt{sum([]byte(q.ID)), sum([]byte(q.Command))}
}

// addRegistered adds the key's value to a view.
func (r *Replica) addRegistered(v *view, kv *mvccpb.KeyValue) error {
	value := r.lastRegistered.Load()
	if value == nil || !bytes.Equal(value.packed, kv.Value) {
		text, err := unpack(kv.Value)
		if err != nil {
			return fmt.Errorf("read the key %s of the store: %w", kv.Key, err)
		}
		value = &registeredValue{packed: kv.Value}
		if err := decode(&mvccpb.KeyValue{Key: kv.Key, Value: text}, value); err != nil {
			return err
		}
		r.lastRegistered.Store(value)
	}
	v.head.Registered, v.receipts, v.registeredRev = value.List, value.Receipts, kv.ModRevision
	return nil
}

func (k keys) putRegistered(l registered.List, receipts []registeredReceipt) clientv3.Op {
	value := registeredValue{List: l, Receipts: receipts[:min(len(receipts), keptReceipts)]}
	return clientv3.OpPut(k.registered(), string(pack([]byte(encode(value)))))
}

// Register makes the next commit store an edited copy of Head.Registered, and returns it with its version in the store.
func (a *Attempt) Register(edited registered.List) registered.List {
	a.registered = new(a.Head.Registered.Next(edited, a.view.incarnation))
	return *a.registered
}

// CommitRegistered stores the list from Register, and creates no revision. It completes even if ctx ends.
func (a *Attempt) CommitRegistered(ctx context.Context) error {
	a.sent, a.Next = true, a.Head.Revision
	ops := []clientv3.Op{a.r.keys.putRegistered(*a.registered, append([]registeredReceipt{receiptOf(a.request)}, a.view.receipts...))}
	if a.ticket != "" {
		ops = append(ops, clientv3.OpDelete(a.ticket))
	}
	a.err = a.r.swap(context.WithoutCancel(ctx), a.view, ops...)
	return a.err
}

// registeredBefore looks up the receipt of a request that changes only the registered backends.
func (e *editor) registeredBefore(v view) (Result, error) {
	own := receiptOf(e.request)
	switch i := slices.IndexFunc(v.receipts, func(r registeredReceipt) bool { return r.Request == own.Request }); {
	case i < 0:
		return Result{}, nil
	case v.receipts[i] != own:
		return Result{}, ErrReused
	}
	return Result{Revision: v.head.Revision, Registered: v.head.Registered.Version, Committed: true}, nil
}

// runWatchRegistered wakes Run when the list changes, and when the watch starts or ends.
func (r *Replica) runWatchRegistered(ctx context.Context, c *clientv3.Client) {
	watch(ctx, c, func([]*clientv3.Event) { r.Wake() }, r.keys.registered(), clientv3.WithCreatedNotify())
}

// offerRegistered writes this node's registered backends to a store that lacks them.
func (f *follower) offerRegistered(ctx context.Context, v view, own registered.List) error {
	switch err := f.swap(ctx, v, f.keys.putRegistered(own.Offer(v.head.Registered, v.incarnation), v.receipts)); {
	case err == nil:
		f.opts.Log.Info("the store has taken over the registered backends of this node", "backends", len(own.Backends))
	case !errors.Is(err, errConflict):
		return fmt.Errorf("write the registered backends to the store: %w", err)
	}
	f.Wake()
	return nil
}

// applyRegistered switches the node to the store's list, unless it has got that together with a revision.
func (f *follower) applyRegistered(ctx context.Context, stored registered.List) {
	f.unregistered = ""
	if !f.opts.Local().Registered.Needs(stored) {
		return
	}
	if err := f.opts.Register(ctx, stored); err != nil {
		f.unregistered = driftText(err)
	}
}

// AwaitRegistered is like Await, for a change of the registered backends. A node also needs the revision that admits them.
func (r *Replica) AwaitRegistered(ctx context.Context, done Result) []api.NodeResult {
	hasOwn := func() bool { return r.opts.Local().Registered.Version.Includes(done.Registered) }
	return r.await(ctx, hasOwn, func(p Peer, report Report) api.NodeResult {
		return registeredVerdict(p, report, done.Revision, done.Registered)
	})
}

func registeredVerdict(p Peer, r Report, revision state.Revision, version registered.Version) api.NodeResult {
	result := verdict(p, r, revision)
	switch {
	case r.Registered != nil && r.Registered.Includes(version):
		if result.State == api.EditIndependent { // it uses the list with the pools of its own file
			result.State, result.Detail = api.EditApplied, ""
		}
	case !p.Alive:
		return verdict(p, Report{}, revision)
	case r.Unregistered != "":
		result.State, result.Detail = api.EditRejected, r.Unregistered
	// An earlier release never reports a list, and no configuration that it runs admits one.
	case r.Registered == nil && r.Seen == revision:
		if result.State == api.EditApplied {
			result.State, result.Detail = api.EditIndependent, "the node gets the registered backends after its upgrade"
		}
	default:
		return verdict(p, Report{}, revision)
	}
	return result
}
