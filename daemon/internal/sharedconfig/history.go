package sharedconfig

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Head returns the newest revision, which includes every edit that was acknowledged before the call. It fails while
// a live node has yet to write such an edit back to a store that has lost it.
func (r *Replica) Head(ctx context.Context) (Document, error) {
	if err := r.checkQuorum(ctx); err != nil {
		return Document{}, err
	}
	v, err := r.read(ctx)
	if err != nil {
		return Document{}, err
	}
	if name := r.peerAhead(v); name != "" {
		return Document{}, fmt.Errorf("node %s has a newer configuration than the store", name)
	}
	return v.head, nil
}

// History returns the last revisions, newest first.
func (r *Replica) History(ctx context.Context) ([]Entry, error) {
	if err := r.checkQuorum(ctx); err != nil {
		return nil, err
	}
	_, found, err := r.get(ctx, clientv3.OpGet(string(r.keys)+"log/", clientv3.WithPrefix()))
	if err != nil {
		return nil, err
	}
	all := make([]Entry, len(found[0]))
	for i, kv := range found[0] {
		if err := decode(kv, &all[i]); err != nil {
			return nil, err
		}
	}
	slices.Reverse(all)
	return all, nil
}

// Text returns the text of a history entry, or ErrNotKept.
func (r *Replica) Text(ctx context.Context, e Entry) ([]byte, error) {
	c, _, err := r.opts.Store.Client()
	if err != nil {
		return nil, noQuorum(err)
	}
	return r.text(ctx, c, e)
}
