package etcdmember

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	releaseTimeout  = 20 * time.Second
	departurePrefix = "/lbd-store/departures/"
	// departureTTL is how long the store keeps a departure. By then, gossip has told all nodes that the voter is leaving.
	departureTTL = 10 * time.Second
)

func departureKey(id uint64) string { return fmt.Sprintf("%s%x", departurePrefix, id) }

// Release waits until the store can keep its quorum without this node, which is draining or stopping. If no membership
// change can achieve that, Release does not wait.
func (m *Manager) Release(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if !m.view.Load().member {
		return nil
	}
	err := m.do(ctx, func(ctx context.Context) error {
		for {
			m.round(ctx)
			if m.released(ctx) {
				return nil
			}
			if err := sleep(ctx, hurryEvery); err != nil {
				return err
			}
		}
	})
	if err != nil {
		return fmt.Errorf("hand over the vote in the store: %w", err)
	}
	return nil
}

// released reports whether this node can go, because no further membership change is pending or possible.
func (m *Manager) released(ctx context.Context) bool {
	if m.saved.Member == 0 || !m.leaving() {
		return true
	}
	voters := m.saved.Roster.voters()
	if m.noQuorum != nil {
		// A short loss of quorum may just be an election, a busy node that looks dead, or this node's own start. So keep
		// waiting until the loss has lasted for a while and at least half of the voters are down.
		return min(time.Since(m.hadQuorum), time.Since(m.started)) > suspectAfter &&
			len(filter(voters, func(v member) bool { return m.nodeOf(v).Running })) <= len(voters)/2
	}
	if next(m.seats(), m.spares()).verb != rest {
		return false
	}
	m.returned = false
	s, err := m.nextAfterDeparture(ctx, m.saved.Member)
	m.report("leave the store", err)
	return err == nil && s.verb == rest
}

// Stop calls Release and then stops the local member, before lbd exits. If ctx ends first, the member is stopped when
// Run returns.
func (m *Manager) Stop(ctx context.Context) error {
	m.stopping.Store(true)
	return errors.Join(m.Release(ctx), m.do(ctx, func(context.Context) error {
		m.stopped = true
		m.stopProcess()
		m.publish()
		return nil
	}))
}

// nextAfterDeparture announces in the store that a member is leaving, and returns the next membership change in view of
// all departures. Both a node that is about to stop with its vote and the leader that is about to remove a leaving voter
// call it. Gossip is too slow for them: two voters that stop at once would each rely on the other. The store orders
// the announcements, so the later one always sees the earlier one.
func (m *Manager) nextAfterDeparture(ctx context.Context, id uint64) (step, error) {
	seats := m.seats()
	if len(m.saved.Roster.voters()) < 3 { // no voter keeps its vote while the other one stays
		return next(seats, m.spares()), nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	lease, err := m.shared.Grant(ctx, int64(departureTTL/time.Second))
	if err != nil {
		return step{}, fmt.Errorf("get a lease for a departure: %w", err)
	}
	done, err := m.shared.Txn(ctx).If(clientv3.Compare(clientv3.Version(rosterKey), "=", m.saved.Roster.Version)).Then(
		clientv3.OpPut(departureKey(id), "", clientv3.WithLease(lease.ID)),
		clientv3.OpGet(departurePrefix, clientv3.WithPrefix()),
	).Commit()
	if err != nil {
		return step{}, fmt.Errorf("announce a departure: %w", err)
	}
	if !done.Succeeded { // the members have changed since the probe
		return step{verb: wait}, nil
	}
	for _, kv := range done.Responses[1].GetResponseRange().Kvs {
		if i := slices.IndexFunc(seats, func(s seat) bool { return departureKey(s.ID) == string(kv.Key) }); i >= 0 {
			seats[i].leaving, seats[i].departure = true, kv.CreateRevision
		}
	}
	return next(seats, m.spares()), nil
}

// withdrawDeparture deletes this node's departure after a restart or the end of a drain. Otherwise the next node that
// drains would have to wait until the departure expires.
func (m *Manager) withdrawDeparture(ctx context.Context) {
	if m.returned || !m.serving || m.leaving() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := m.shared.Delete(ctx, departureKey(m.saved.Member))
	m.returned = err == nil // the next round tries again
}
