package etcdmember

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	rosterKey   = "/lbd-store/roster"
	stepTimeout = 5 * time.Second
	// orphanAfter applies when etcd's leader is still running, but the lbd on its node is down. After this time,
	// another voter takes over as leader. The time is long enough for an lbd upgrade to finish.
	orphanAfter = 30 * time.Second
	// barFor applies to a node that failed to catch up as a learner. The node must wait this long before it is added
	// again, so that other nodes get a turn.
	barFor = time.Minute
)

// lead performs the next membership change if the local member is the leader. The result says whether the membership is
// still changing.
func (m *Manager) lead(ctx context.Context) (changing bool) {
	if m.saved.Member == 0 || m.noQuorum != nil {
		// Reset the voters' downtime. No voter can work without a quorum, so this period must not count against them.
		m.lastWorked = nil
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if !m.leader {
		seats := m.seats()
		m.report("take over the leadership of the store", m.takeOver(ctx, seats))
		return next(seats, m.spares()).verb != rest
	}
	defer context.AfterFunc(m.process.life, cancel)()
	err := m.updateRoster(ctx)
	var s step
	if err == nil {
		s, err = m.plan(ctx)
	}
	if err == nil {
		if s.verb == rest || s.verb == wait {
			return s.verb == wait
		}
		if err = m.execute(ctx, s); err == nil && s.verb != lead {
			err = m.updateRoster(ctx)
		}
	}
	if !errors.Is(err, rpctypes.ErrMemberLearnerNotReady) {
		m.report("change the members of the store", err)
	}
	return true
}

// plan returns the leader's next step.
func (m *Manager) plan(ctx context.Context) (step, error) {
	seats := m.seats()
	s := next(seats, m.spares())
	if s.verb == remove && slices.ContainsFunc(seats, func(b seat) bool { return b.member == s.member && b.leaving && b.working }) {
		return m.nextAfterDeparture(ctx, s.member.ID)
	}
	return s, nil
}

// takeOver moves etcd's leadership to this node if lbd is down on the leader's node. Membership changes would otherwise
// stall, because they are made by that lbd. Every voter may notice the situation, but only the first working voter in
// `seats` acts.
func (m *Manager) takeOver(ctx context.Context, seats []seat) error {
	orphan := slices.IndexFunc(seats, func(s seat) bool { return s.leader && s.down >= orphanAfter })
	heir := slices.IndexFunc(seats, func(s seat) bool { return s.working && !s.Learner })
	if orphan < 0 || !m.serving || heir < 0 || seats[heir].ID != m.saved.Member {
		return nil
	}
	c, err := m.credentials.dial(clientURL(seats[orphan].Address))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	_, err = c.MoveLeader(ctx, m.saved.Member)
	return err
}

func (m *Manager) execute(ctx context.Context, s step) (err error) {
	b := s.member
	if err := m.confirm(ctx, s); err != nil {
		return fmt.Errorf("%s %s: %w", s.verb, b.Node, err)
	}
	switch s.verb {
	case add:
		_, err = m.own.MemberAddAsLearner(ctx, []string{peerURL(b.Address)})
	case promote:
		_, err = m.own.MemberPromote(ctx, b.ID)
	case move:
		_, err = m.own.MemberUpdate(ctx, b.ID, []string{peerURL(b.Address)})
	case lead:
		_, err = m.own.MoveLeader(ctx, b.ID)
	case remove:
		if b.Learner && time.Since(m.lastWorked[b]) >= replaceAfter {
			maps.DeleteFunc(m.barred, func(_ string, until time.Time) bool { return time.Now().After(until) })
			m.barred[b.Node] = time.Now().Add(barFor)
			m.opts.Log.Warn("a learner of the store did not catch up: open its TCP ports", "node", b.Node,
				"ports", fmt.Sprint(b.Address.Port()+clientOffset, b.Address.Port()+peerOffset))
		}
		_, err = m.own.MemberRemove(ctx, b.ID)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", s.verb, b.Node, err)
	}
	m.note("store.members", "%s %s", s.verb, b.Node)
	return nil
}

// confirm checks that the store would still have a quorum after the step s, that is, that most of the remaining voters
// respond. It asks the voters directly instead of relying on gossip, which reports deaths late. A mistake would be
// serious, because a change that breaks the quorum cannot be undone.
func (m *Manager) confirm(ctx context.Context, s step) error {
	// Promote a learner only once it responds. After receiving a snapshot, it may need another 7 s before it serves
	// clients.
	if s.verb == promote && !m.responds(ctx, s.member) {
		return rpctypes.ErrMemberLearnerNotReady
	}
	if s.verb != remove || s.member.Learner {
		return nil
	}
	voters := filter(m.saved.Roster.voters(), func(v member) bool { return v.ID != s.member.ID })
	ctx, cancel := context.WithCancel(ctx)
	responses := make(chan bool, len(voters))
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	for _, v := range voters {
		probes.Go(func() { responses <- m.responds(ctx, v) })
	}
	responded := 0
	for range voters {
		if <-responses {
			responded++
		}
		if responded > len(voters)/2 {
			return nil
		}
	}
	return fmt.Errorf("only %d of the %d voters after this change respond", responded, len(voters))
}

func (m *Manager) responds(ctx context.Context, b member) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	status, err := m.own.Status(ctx, clientURL(b.Address))
	return err == nil && status.Header.MemberId == b.ID
}

// updateRoster brings the roster in line with etcd's member list, and publishes the roster.
func (m *Manager) updateRoster(ctx context.Context) error {
	r, err := m.writeRoster(ctx, m.own, m.saved.Roster)
	if err != nil {
		return err
	}
	m.accept(r)
	m.publish()
	if !m.leader {
		return errors.New("the local member has stopped")
	}
	return nil
}

// writeRoster stores etcd's current member list as the next version of the roster after `old`, and returns the new
// roster. It fails if another node has written a newer version in the meantime.
func (m *Manager) writeRoster(ctx context.Context, c *clientv3.Client, old roster) (roster, error) {
	list, err := c.MemberList(ctx)
	if err != nil {
		return old, fmt.Errorf("list the members: %w", err)
	}
	r := roster{Version: old.Version + 1}
	for _, e := range list.Members {
		address, err := netip.ParseAddrPort(strings.TrimPrefix(e.PeerURLs[0], "https://"))
		if err != nil {
			return old, fmt.Errorf("read the address of member %x: %w", e.ID, err)
		}
		b := member{ID: e.ID, Address: offset(address, -peerOffset), Learner: e.IsLearner, Started: e.Name != ""}
		known, _ := old.find(e.ID)
		b.Node = cmp.Or(e.Name, known.Node, m.nodeAt(b.Address))
		r.Members = append(r.Members, b)
	}
	slices.SortFunc(r.Members, func(a, b member) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.ID, b.ID)) })
	if slices.Equal(r.Members, old.Members) {
		return old, nil
	}
	text, _ := json.Marshal(r) // these types always encode
	unchanged := clientv3.Compare(clientv3.Version(rosterKey), "=", old.Version)
	done, err := c.Txn(ctx).If(unchanged).Then(clientv3.OpPut(rosterKey, string(text))).Commit()
	if err == nil && !done.Succeeded {
		err = errors.New("another node has changed it")
	}
	if err != nil {
		return old, fmt.Errorf("write the roster: %w", err)
	}
	return r, nil
}

// nodeAt returns the name of the live node that has this address. If there is no such node, the result is the address
// as text.
func (m *Manager) nodeAt(address netip.AddrPort) string {
	for name, p := range m.peers {
		if p.alive && p.Address == address {
			return name
		}
	}
	return address.String()
}

func readRoster(ctx context.Context, c *clientv3.Client) (r roster, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	got, err := c.Get(ctx, rosterKey)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return r, fmt.Errorf("no leader responded within %v", probeTimeout)
	case err != nil:
		return r, err
	case len(got.Kvs) == 0:
		return r, errors.New("the store has no list of its members")
	}
	return r, json.Unmarshal(got.Kvs[0].Value, &r)
}

// statusOf returns the status of a client's only endpoint. statusOf reuses the client's connection, whereas
// Client.Status would open a new connection.
func statusOf(ctx context.Context, c *clientv3.Client) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return clientv3.NewMaintenanceFromMaintenanceClient(clientv3.RetryMaintenanceClient(c, c.ActiveConnection()), c).Status(ctx, "")
}

// seats combines the roster with the nodes' gossip records.
func (m *Manager) seats() (all []seat) {
	now, worked := time.Now(), map[member]time.Time{}
	for _, b := range m.saved.Roster.Members {
		r := m.nodeOf(b)
		s := seat{member: b, leader: r.Leader, working: r.Serving || b.Learner && r.Running}
		if p := m.peers[b.Node]; p.Store.ID == m.saved.Store.ID {
			s.leaving = p.Leaving
		}
		if m.serving {
			s.leader = b.ID == m.leaderID // trust the local voter, because gossip may still name the previous leader
		}
		for _, p := range m.peers {
			s.lost = s.lost || p.alive && p.Lost == b.ID
		}
		if r.Address.IsValid() && r.Address != b.Address {
			s.moved = r.Address
		}
		worked[b] = m.lastWorked[b]
		if r.Serving || worked[b].IsZero() {
			worked[b] = now
		}
		s.down = now.Sub(worked[b])
		all = append(all, s)
	}
	m.lastWorked = worked
	return all
}

// spares returns the nodes that could become members, sorted by name.
func (m *Manager) spares() (all []spare) {
	for _, name := range slices.Sorted(maps.Keys(m.peers)) {
		p := m.peers[name]
		seated := slices.ContainsFunc(m.saved.Roster.Members, func(b member) bool { return b.Node == name || b.Address == p.Address })
		if p.alive && p.Spare && p.Store.ID == m.saved.Store.ID && !seated && time.Now().After(m.barred[name]) {
			all = append(all, spare{name, p.Address})
		}
	}
	return all
}
