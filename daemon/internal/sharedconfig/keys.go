package sharedconfig

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// keys is a cluster's key prefix in the store. The keys below it are:
//
//	head                   the headValue of the newest revision; every write of a revision compares and sets it
//	text/NUMBER/SUM/PIECE  the compressed text of a revision
//	files/ID/PIECE         the encrypted files of one or more revisions
//	filekey/ID             their key, wrapped by each key of the cluster
//	log/NUMBER             the Entry of a revision
//	request/GROUP/ID       the receipt of a request; GROUP is NUMBER / keptEntries
//	registered             the registeredValue, compressed; every write compares it
//	lock                   a LockedError, with a lease, while a change waits for confirmation
//	node/NAME              the Report of a node
//	queue/LEASE-NUMBER     the ticket of an edit that waits for its turn; one watch covers node/ and queue/
type keys string

func (k keys) head() string            { return string(k) + "head" }
func (k keys) lock() string            { return string(k) + "lock" }
func (k keys) queue() string           { return string(k) + "queue/" }
func (k keys) node(name string) string { return string(k) + "node/" + name }

func (k keys) numbered(kind string, n uint64) string  { return fmt.Sprintf("%s%s/%020d", k, kind, n) }
func (k keys) request(group uint64, id string) string { return k.numbered("request", group) + "/" + id }
func (k keys) text(e Entry) string {
	return k.numbered("text", e.Generation.Counter) + "/" + e.Sum + "/"
}

func (k keys) getQueue() clientv3.Op {
	return clientv3.OpGet(k.queue(), clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
}

func ticketsOf(queue []*mvccpb.KeyValue) (all []string) {
	for _, kv := range queue {
		if kv.Lease != 0 { // a ticket without a lease was restored from a backup; skip it
			all = append(all, string(kv.Key))
		}
	}
	return all
}

// headValue is the value stored under the head key.
type headValue struct {
	Entry
	More bool `json:"more,omitempty"` // more edits were queued when this revision was committed
}

// Bounds of the store.
const (
	pieceBytes  = 512 << 10 // etcd rejects requests beyond 1.5 MiB by default
	keptEntries = 1000
	keptTexts   = 50
	keptBytes   = 64 << 20 // total for compressed texts; with large texts, fewer than keptTexts are kept
	maxDeparted = 32       // reports of former nodes are deleted once there are this many
	maxText     = 256 << 20

	quickTry    = 200 * time.Millisecond // timeout for a read that is expected to fail
	firstTry    = time.Second            // timeout for the first attempt at a read
	requestTime = 5 * time.Second
	textTime    = 30 * time.Second
)

// connection is an etcd client, together with the incarnation of the store that it talks to.
type connection struct {
	client      *clientv3.Client
	incarnation uint64
}

// view is the content of the store at one moment.
type view struct {
	connection
	head             Document
	headRev, lockRev int64 // etcd's ModRevision of each key; 0 if the key does not exist
	lock             *LockedError
	lease            clientv3.LeaseID // the lock's lease
	queue            []string         // tickets, in the order of arrival
	report           []byte           // this node's Report, as stored

	registeredRev int64 // like headRev, for head.Registered
	receipts      []registeredReceipt
}

// nextOrigin returns the Origin for the next revision: the head's origin, or a new random origin for the first
// revision.
func (v view) nextOrigin() string { return cmp.Or(v.head.Origin, rand.Text()[:12]) }

// read returns a view that includes every write acknowledged before the call.
func (r *Replica) read(ctx context.Context) (view, error) {
	v, err := r.readKeys(ctx)
	if err == nil {
		err = r.addText(ctx, &v)
	}
	return v, err
}

// readKeys is like read, but does not fetch the head's text.
func (r *Replica) readKeys(ctx context.Context) (v view, err error) {
	var found [][]*mvccpb.KeyValue
	v.connection, found, err = r.get(ctx, clientv3.OpGet(r.keys.head()), clientv3.OpGet(r.keys.lock()),
		clientv3.OpGet(r.keys.node(r.opts.Node)), r.keys.getQueue(), clientv3.OpGet(r.keys.registered()))
	if err != nil {
		return v, err
	}
	head, lock, report := found[0], found[1], found[2]
	v.queue = ticketsOf(found[3])
	if len(report) > 0 {
		v.report = report[0].Value
	}
	if len(lock) > 0 {
		v.lockRev, v.lease = lock[0].ModRevision, clientv3.LeaseID(lock[0].Lease)
	}
	if v.lease != 0 {
		if err := decode(lock[0], &v.lock); err != nil {
			return v, err
		}
	}
	if list := found[4]; len(list) > 0 {
		if err := r.addRegistered(&v, list[0]); err != nil {
			return v, err
		}
	}
	if len(head) == 0 {
		return v, nil
	}
	v.headRev = head[0].ModRevision
	err = decode(head[0], &v.head.Entry)
	return v, err
}

func (r *Replica) addText(ctx context.Context, v *view) (err error) {
	if v.headRev == 0 {
		return nil
	}
	v.head.Text, err = r.text(ctx, v.client, v.head.Entry)
	if err == nil {
		r.newest.Store(&Document{Entry: v.head.Entry, Text: v.head.Text})
	}
	return err
}

// get reads key ranges linearizably. It retries, because an etcd member may briefly lack a leader and the Store may
// switch to a new client.
func (r *Replica) get(ctx context.Context, ranges ...clientv3.Op) (to connection, found [][]*mvccpb.KeyValue, err error) {
	// An attempt that hangs is retried on another connection. Together the attempts last longer than an election on a
	// busy host.
	for i, limit := range []time.Duration{firstTry, firstTry, 2 * firstTry, 2 * firstTry, 4 * firstTry} {
		limited, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), limit)
		to, found, err = r.getOnce(limited, ranges)
		for err != nil && !errors.Is(err, api.ErrNoStore) && sleep(limited, firstTry/10) == nil {
			to, found, err = r.getOnce(limited, ranges)
		}
		cancel()
		switch {
		case err == nil:
			return to, found, nil
		case errors.Is(ctx.Err(), context.Canceled):
			return to, nil, ctx.Err()
		case i == 2 && ctx.Err() == nil:
			r.failing.Store(true)
		}
		if errors.Is(err, api.ErrNoStore) || ctx.Err() != nil || r.quorumLost() {
			break
		}
	}
	return to, nil, noQuorum(err)
}

// checkQuorum lets a caller fail quickly if the store is known to lack a quorum. That knowledge may be a few seconds
// old, so checkQuorum tries one short read before it returns an error.
func (r *Replica) checkQuorum(ctx context.Context) error {
	if !r.quorumLost() {
		return nil
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), quickTry)
	defer cancel()
	if _, _, err := r.getOnce(ctx, []clientv3.Op{clientv3.OpGet(r.keys.head())}); err != nil {
		return noQuorum(err)
	}
	return nil
}

func (r *Replica) getOnce(ctx context.Context, ranges []clientv3.Op) (to connection, found [][]*mvccpb.KeyValue, err error) {
	to.client, to.incarnation, err = r.opts.Store.Client()
	if err != nil {
		return to, nil, err
	}
	res, err := to.client.Txn(ctx).Then(ranges...).Commit()
	if err != nil {
		return to, nil, err
	}
	r.failing.Store(false)
	r.reached.Store(new(time.Now()))
	for _, one := range res.Responses {
		found = append(found, one.GetResponseRange().Kvs)
	}
	return to, found, nil
}

// quorumLost reports whether the store has lacked a quorum for longer than an election takes.
func (r *Replica) quorumLost() bool {
	status := r.Status()
	return status.Lost || status.External && r.failing.Load()
}

func noQuorum(err error) error {
	switch {
	case errors.Is(err, api.ErrNoStore):
		return err
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, rpctypes.ErrNoLeader):
		return ErrNoQuorum
	}
	return fmt.Errorf("%w: %w", ErrNoQuorum, err)
}

func decode(kv *mvccpb.KeyValue, v any) error {
	if err := json.Unmarshal(kv.Value, v); err != nil {
		return fmt.Errorf("read the key %s of the store: %w", kv.Key, err)
	}
	return nil
}

func encode(v any) string {
	text, _ := json.Marshal(v) // this package's types cannot fail to marshal
	return string(text)
}

// text returns the text of a revision, which an earlier build may have written.
func (r *Replica) text(ctx context.Context, c *clientv3.Client, e Entry) ([]byte, error) {
	if d := r.newest.Load(); d != nil && d.Sum == e.Sum {
		return d.Text, nil
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), textTime)
	defer cancel()
	packed, err := r.pieces(ctx, c, e, clientv3.WithSerializable())
	if err == nil && sum(packed) != e.Sum { // the member that answered may lag, so read again linearizably
		packed, err = r.pieces(ctx, c, e)
	}
	if err != nil {
		return nil, noQuorum(err)
	}
	if sum(packed) != e.Sum {
		return nil, fmt.Errorf("read %s: %w", e.Generation, ErrNotKept)
	}
	text, err := unpack(packed)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", e.Generation, err)
	}
	return config.Migrate(text), nil
}

func (r *Replica) pieces(ctx context.Context, c *clientv3.Client, e Entry, o ...clientv3.OpOption) (packed []byte, err error) {
	res, err := c.Get(ctx, r.keys.text(e), append(o, clientv3.WithPrefix())...)
	if err != nil {
		return nil, err
	}
	for _, kv := range res.Kvs {
		packed = append(packed, kv.Value...)
	}
	return packed, nil
}

func sum(packed []byte) string {
	s := sha256.Sum256(packed)
	return hex.EncodeToString(s[:16])
}

func pack(text []byte) []byte {
	var packed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&packed, gzip.BestSpeed) // the level is valid, and a buffer accepts every write
	_, _ = w.Write(text)
	_ = w.Close()
	return packed.Bytes()
}

func unpack(packed []byte) ([]byte, error) {
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(unpacked, maxText))
}

// errConflict reports that the store has changed since a view was read.
var errConflict = errors.New("another edit came first")

// write makes d the newest revision. It fails if the head or the lock has changed since v was read.
//
// The text is split into pieces, with one etcd request per piece. The last request also updates the head. Most
// configurations fit in one piece, and so need only one request.
func (r *Replica) write(ctx context.Context, v view, d Document, files *sharedfiles.Set, more ...clientv3.Op) error {
	oldFiles, err := r.writeFiles(ctx, v, files)
	if err != nil {
		return err
	}
	packed := pack(d.Text)
	d.Time, d.Bytes, d.Sum, d.Files = time.Now().UTC(), len(d.Text), sum(packed), files.ID()
	var pieces []clientv3.Op
	for piece := range slices.Chunk(packed, pieceBytes) {
		pieces = append(pieces, clientv3.OpPut(fmt.Sprintf("%s%04d", r.keys.text(d.Entry), len(pieces)), string(piece)))
	}
	for _, piece := range pieces[:len(pieces)-1] {
		if err := r.swap(ctx, v, piece); err != nil {
			return err
		}
	}
	oldest, err := r.oldestKept(ctx, d.Entry, min(max(keptBytes/len(packed), 2), keptTexts))
	if err != nil {
		return err
	}
	ops := append(r.keys.prune(d.Entry, oldest), pieces[len(pieces)-1],
		clientv3.OpPut(r.keys.head(), encode(headValue{d.Entry, len(v.queue) > 1 || r.waiting.Load() > 0})),
		clientv3.OpPut(r.keys.numbered("log", d.Generation.Counter), encode(d.Entry)))
	// Cache the revision before committing it, so that its text is already here when the watch reports it.
	r.newest.Store(&d)
	return r.swap(ctx, v, slices.Concat(ops, oldFiles, r.keys.dropUpdate(v.head.Entry, d.Entry), more)...)
}

// swap executes ops in a transaction, provided that the head, the lock and the registered backends have not changed since v.
func (r *Replica) swap(ctx context.Context, v view, ops ...clientv3.Op) error {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), requestTime)
	defer cancel()
	res, err := v.client.Txn(ctx).If(
		clientv3.Compare(clientv3.ModRevision(r.keys.head()), "=", v.headRev),
		clientv3.Compare(clientv3.ModRevision(r.keys.lock()), "=", v.lockRev),
		clientv3.Compare(clientv3.ModRevision(r.keys.registered()), "=", v.registeredRev),
	).Then(ops...).Commit()
	if err == nil && !res.Succeeded {
		return errConflict
	}
	return err
}

// prune returns the delete operations to run when e becomes the head. They remove:
//   - old texts, log entries and receipts, to limit the store's size;
//   - pieces of text written by competing edits that lost to e;
//   - revisions numbered higher than e, left over from an earlier incarnation of the store.
func (k keys) prune(e Entry, oldest keptFrom) []clientv3.Op {
	n := e.Generation.Counter
	between := func(from, to string) clientv3.Op { return clientv3.OpDelete(from, clientv3.WithRange(to)) }
	end := func(kind string) string { return clientv3.GetPrefixRangeEnd(string(k) + kind + "/") }
	before := func(kind string, n uint64) clientv3.Op { return between(string(k)+kind+"/", k.numbered(kind, n)) }
	return []clientv3.Op{
		before("text", oldest.text),
		before("log", oldest.log),
		before("request", firstOfLast(2, n/keptEntries)),
		between(k.numbered("text", n), k.text(e)),
		between(clientv3.GetPrefixRangeEnd(k.text(e)), end("text")),
		between(k.numbered("log", n+1), end("log")),
	}
}
