package sharedconfig

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
)

// wrapEvery is how often a node checks that each of its cluster keys can decrypt the files in the store.
const wrapEvery = time.Minute

func (k keys) fileKey(id string) string { return string(k) + "filekey/" + id }
func (k keys) files(id string) string   { return string(k) + "files/" + id + "/" }

// Files returns the files of a revision. If the files are lost, the error is ErrNotKept or sharedfiles.ErrKey.
func (r *Replica) Files(ctx context.Context, e Entry) (*sharedfiles.Set, error) {
	if own := r.opts.Local().Files; own.ID() == e.Files {
		return own, nil
	} else if e.Files == "" {
		return nil, nil
	}
	c, _, err := r.opts.Store.Client()
	if err != nil {
		return nil, noQuorum(err)
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), textTime)
	defer cancel()
	res, err := c.Txn(ctx).Then(clientv3.OpGet(r.keys.fileKey(e.Files)),
		clientv3.OpGet(r.keys.files(e.Files), clientv3.WithPrefix())).Commit()
	if err != nil {
		return nil, noQuorum(err)
	}
	wrapped := res.Responses[0].GetResponseRange().Kvs
	if len(wrapped) == 0 {
		return nil, fmt.Errorf("read the files of %s: %w", e.Generation, ErrNotKept)
	}
	data, err := sharedfiles.Unwrap(wrapped[0].Value, r.opts.Secrets())
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", e.Generation, err)
	}
	for _, piece := range res.Responses[1].GetResponseRange().Kvs {
		data = append(data, piece.Value...)
	}
	set, err := sharedfiles.Open(data)
	if err != nil || set.ID() != e.Files {
		return nil, fmt.Errorf("read the files of %s, which are damaged: %w", e.Generation, ErrNotKept)
	}
	return set, nil
}

// writeFiles stores the files for the next revision, unless the current revision (v.head) already has the same set. It
// returns operations that delete old sets, which the caller must include in its commit.
func (r *Replica) writeFiles(ctx context.Context, v view, set *sharedfiles.Set) (prune []clientv3.Op, err error) {
	id := set.ID()
	if id == "" || id == v.head.Files {
		return nil, nil
	}
	_, found, err := r.get(ctx, clientv3.OpGet(r.keys.fileKey(""), clientv3.WithPrefix(), clientv3.WithKeysOnly(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend)))
	if err != nil {
		return nil, err
	}
	earlier := min(max(keptBytes/len(set.Sealed()), 2), keptTexts) - 1
	for _, kv := range found[0] {
		switch old := strings.TrimPrefix(string(kv.Key), r.keys.fileKey("")); {
		case old == id, old == v.head.Files:
		// Keep the newest of the old sets. The variable `earlier` counts how many more may stay. The last place is
		// reserved for the head's set, which is always kept.
		case earlier > 1:
			earlier--
		case len(prune) < keptTexts:
			// Delete only so many sets at once, because etcd allows 128 operations per transaction. Later commits
			// delete the rest.
			prune = append(prune, clientv3.OpDelete(string(kv.Key)), clientv3.OpDelete(r.keys.files(old), clientv3.WithPrefix()))
		}
	}
	key := clientv3.OpPut(r.keys.fileKey(id), string(sharedfiles.Wrap(set.Key(), r.opts.Secrets())))
	for i, piece := range slices.Collect(slices.Chunk(set.Sealed(), pieceBytes)) {
		if err := r.swap(ctx, v, key, clientv3.OpPut(fmt.Sprintf("%s%04d", r.keys.files(id), i), string(piece))); err != nil {
			return nil, err
		}
	}
	return prune, nil
}

// KeysChanged must be called when the cluster keys change. It re-encrypts the file keys in the store, so that only the
// current cluster keys can decrypt the files. This can fail, because the keys may change while the store has no quorum.
// The failure is then logged, and Replica.Run tries again later.
func (r *Replica) KeysChanged(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	err := r.checkQuorum(ctx)
	if err == nil {
		err = r.rewrap(ctx, true)
	}
	if err != nil && !errors.Is(err, api.ErrNoStore) {
		r.opts.Log.Warn("encrypt the shared files with the new keys", "err", err)
		r.rewrapped.Store(nil)
	}
}

// tendFileKeys periodically rewraps any file key that some current cluster key cannot decrypt. This covers changes that
// KeysChanged missed, for example when an operator has replaced cluster.key_file.
func (r *Replica) tendFileKeys(ctx context.Context, v view) {
	if last := r.rewrapped.Load(); v.head.Files == "" || last != nil && time.Since(*last) < wrapEvery {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	if r.rewrap(ctx, false) == nil { // after an error, the next comparison retries
		r.rewrapped.Store(new(time.Now()))
	}
}

// rewrap re-encrypts the file keys in the store. Each set of files has its own file key, which is stored encrypted with
// each cluster key. If `all` is false, a file key is rewritten only if some current cluster key cannot decrypt it.
//
// The node has the file key of its own set in memory. So it can rewrite that one even if the old cluster key is gone.
func (r *Replica) rewrap(ctx context.Context, all bool) error {
	to, found, err := r.get(ctx, clientv3.OpGet(r.keys.fileKey(""), clientv3.WithPrefix()))
	if err != nil {
		return err
	}
	secrets, own := r.opts.Secrets(), r.opts.Local().Files
	var puts []clientv3.Op
	for _, kv := range found[0] {
		name := string(kv.Key)
		// Skip a key that this node cannot decrypt. Another node may still be able to rewrap it.
		key, _ := sharedfiles.Unwrap(kv.Value, secrets)
		if own != nil && name == r.keys.fileKey(own.ID()) {
			key = own.Key()
		}
		fails := func(secret []byte) bool { _, err := sharedfiles.Unwrap(kv.Value, [][]byte{secret}); return err != nil }
		if key != nil && (all || slices.ContainsFunc(secrets, fails)) {
			puts = append(puts, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(name), "=", kv.ModRevision)},
				[]clientv3.Op{clientv3.OpPut(name, string(sharedfiles.Wrap(key, secrets)))}, nil))
		}
	}
	for some := range slices.Chunk(puts, keptTexts) {
		if _, err := to.client.Txn(clientv3.WithRequireLeader(ctx)).Then(some...).Commit(); err != nil {
			return noQuorum(err)
		}
	}
	return nil
}
