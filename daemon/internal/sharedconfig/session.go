package sharedconfig

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	sessionIdle = 2 * time.Second        // how long a session stays open after the last edit
	pollEvery   = 250 * time.Millisecond // how often to poll for events that the watch missed while connecting
	turnLease   = 2 * time.Second        // how long a dead node can delay the edits queued behind it
	maxLeft     = 1000                   // size limit of session.left; beyond it, an edit finds its turn by polling
)

// A session watches the queue and the reports on behalf of this node's edits, and holds the lease for those edits'
// tickets. The session ends soon after the last edit, because a permanent watch would send each report to every node.
//
// The queue exists only for fairness, so that a slow node is not overtaken forever. Correctness comes from the
// compare-and-swap on the head. The queue does not use the mutex in etcd's concurrency package. When that mutex gives
// up, it ignores the caller's context, and so would block while there is no quorum.
type session struct {
	client *clientv3.Client
	keys   keys
	ctx    context.Context
	end    func()

	// Only the edit that holds the Replica.editing semaphore may use these fields.
	lease   clientv3.LeaseID // 0 if none has been granted
	expire  func()           // stops renewing the lease
	tickets int

	mu      sync.Mutex // guards the fields below
	users   int
	idle    *time.Timer
	changed chan struct{} // closed after an event
	reports map[string]Report
	left    map[string]bool // tickets that have left the queue since this node last entered the queue
}

// join returns the session for a client, and starts one if necessary. The caller must call leave.
func (r *Replica) join(c *clientv3.Client) *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.session; s != nil && s.client == c && s.use() {
		return s
	}
	s := &session{client: c, keys: r.keys, users: 1, changed: make(chan struct{}), reports: map[string]Report{}}
	s.ctx, s.end = context.WithCancel(c.Ctx())
	go watch(s.ctx, c, s.receive, r.keys.node(""), clientv3.WithRange(clientv3.GetPrefixRangeEnd(r.keys.queue())))
	r.session = s
	return s
}

// use adds a user, unless the session has ended or is about to.
func (s *session) use() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == 0 && !s.idle.Stop() {
		return false
	}
	s.users++
	return true
}

func (s *session) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	if s.users == 0 {
		s.idle = time.AfterFunc(sessionIdle, s.end)
	}
}

func (s *session) receive(events []*clientv3.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range events {
		var r Report
		name, isReport := strings.CutPrefix(string(e.Kv.Key), s.keys.node(""))
		switch deleted := e.Type == clientv3.EventTypeDelete; {
		case isReport && deleted:
			delete(s.reports, name)
		case isReport && decode(e.Kv, &r) == nil:
			r.written = e.Kv.ModRevision
			s.reports[name] = r
		case deleted && s.left != nil && len(s.left) < maxLeft:
			s.left[string(e.Kv.Key)] = true
		}
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// await waits until met() returns true, and reports whether that happened. It gives up after pollEvery, or when ctx
// ends. It calls met() with s.mu held.
func (s *session) await(ctx context.Context, met func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, pollEvery)
	defer cancel()
	for {
		s.mu.Lock()
		done, changed := met(), s.changed
		s.mu.Unlock()
		if done {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// awaitTurn waits, for at most pollEvery, until the tickets ahead of ticket have left the queue.
func (s *session) awaitTurn(ctx context.Context, queue []string, ticket string) {
	ahead := queue[:max(0, slices.Index(queue, ticket))]
	s.await(ctx, func() bool { return !slices.ContainsFunc(ahead, func(t string) bool { return !s.left[t] }) })
}

// awaitReports adds arriving reports to the given map until complete() returns true. It waits for at most pollEvery.
func (s *session) awaitReports(ctx context.Context, all map[string]Report, complete func() bool) bool {
	return s.await(ctx, func() bool {
		for name, r := range s.reports {
			if r.written > all[name].written {
				all[name] = r
			}
		}
		return complete()
	})
}

// enter appends a ticket to the queue, and returns the ticket and the queue. The ticket may exist even after an error.
func (s *session) enter(ctx context.Context, node string) (ticket string, queue []string, err error) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), requestTime)
	defer cancel()
	reused := s.lease != 0
	if !reused {
		if err := s.grant(ctx); err != nil {
			return "", nil, err
		}
	}
	s.mu.Lock()
	s.left = map[string]bool{}
	s.mu.Unlock()
	s.tickets++
	ticket = fmt.Sprintf("%s%x-%d", s.keys.queue(), s.lease, s.tickets)
	res, err := s.client.Txn(ctx).Then(clientv3.OpPut(ticket, node, clientv3.WithLease(s.lease)), s.keys.getQueue()).Commit()
	if reused && errors.Is(err, rpctypes.ErrLeaseNotFound) {
		s.abandon()
		return s.enter(ctx, node)
	}
	if err != nil {
		return ticket, nil, err
	}
	return ticket, ticketsOf(res.Responses[1].GetResponseRange().Kvs), nil
}

func (s *session) grant(ctx context.Context) error {
	lease, err := s.client.Grant(ctx, int64(turnLease.Seconds()))
	if err != nil {
		return err
	}
	held, expire := context.WithCancel(s.ctx)
	s.lease, s.expire = lease.ID, expire
	if _, err = s.client.KeepAlive(held, lease.ID); err != nil {
		s.abandon()
	}
	return err
}

// abandon lets the lease expire, and its tickets with it.
func (s *session) abandon() {
	if s.lease != 0 {
		s.expire()
		s.lease = 0
	}
}

// remove deletes a ticket.
func (s *session) remove(ticket string) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(s.ctx), firstTry)
	defer cancel()
	if _, err := s.client.Delete(ctx, ticket); err != nil {
		s.abandon()
	}
}
