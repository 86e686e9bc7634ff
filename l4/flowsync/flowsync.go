// Package flowsync lets the nodes of a cluster agree on the backends of TCP connections to services without NAT, so that a
// connection survives when its packets move to another node. IPVS calls this connection synchronization.
//
// In a settled cluster all nodes compute the same ring, and their records do not change. While a ring is in transition, each
// node publishes the open connections that it has recorded, and follows those of its peers. The leader of a service also
// publishes its ring for nodes that join, and the connections of nodes that have failed.
//
// Start at Syncer.Round.
package flowsync

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/steering"
)

const (
	period     = 250 * time.Millisecond // between two rounds, at least
	idlePeriod = time.Second            // on a node without such services
	cpuShare   = 20                     // rounds take 1/20 of the time, but a busy host delays them by at most idlePeriod
	bandwidth  = 2 << 20                // bytes per second that a node sends to all peers together
	learnTime  = 20 * time.Second       // after its first peer, in which a node gets the configuration and adopts the rings
	joinTime   = time.Minute            // after its start or return, in which a node learns overrides, discovered backends and records
)

// Datapath is the fast path of this node, as l4.Datapath documents it.
type Datapath interface {
	Transitions() (all []steering.Transition, version uint64)
	RestartTransitions(all []steering.Transition)
	FollowTransitions(peers []steering.Transition) error
	RecordedFlows() ([]steering.RecordedFlows, error)
	FollowFlows(flows []steering.RecordedFlows, complete bool) error
	LostServices() map[steering.VIP]bool
	Rings() []steering.Ring
	AdoptRings(rings []steering.Ring) error
}

// Gossip exchanges records between the members, as cluster.Cluster does.
type Gossip interface {
	Publish(part string, body []byte, lazy bool) error
	Records(part string) []api.GossipRecord
}

// Options configures a Syncer. All fields are required.
type Options struct {
	Node     string // the name of this node
	Datapath Datapath
	Adopted  bool // the datapath is that of an earlier process, with the connections that it has followed
	Gossip   Gossip
	Note     func(lb.Event)
	Log      *slog.Logger
}

// A Syncer synchronizes the connections of one node.
type Syncer struct {
	o        Options
	started  time.Time
	election election

	states reader[state]
	flows  reader[flowList]
	rings  reader[ringList]

	members map[string]state      // the states of the living nodes in the last round
	living  map[string][]flowList // the connections of the living peers in the last round
	orphans []flowList            // the connections of nodes that have failed or left; they stay until the transition ends
	offered uint64                // the version of the rings that this node publishes; 0: none
	led     []steering.VIP        // the services of those rings, sorted

	omitted atomic.Bool  // some of those rings have not fitted
	excess  atomic.Int64 // the connections that the last round could not publish
}

// New returns the Syncer of a node that starts at now.
func New(o Options, now time.Time) *Syncer {
	return &Syncer{
		o: o, started: now, election: newElection(o.Node, !o.Adopted),
		states: reader[state]{record: stateRecord}, flows: reader[flowList]{record: flowRecord}, rings: reader[ringList]{record: ringRecord},
	}
}

// Run synchronizes until ctx ends. It logs errors, and returns nil.
func (s *Syncer) Run(ctx context.Context) error {
	for failed := false; ; {
		began := time.Now()
		wait, err := s.Round(began)
		if err != nil && !failed {
			s.o.Log.Warn("share the connections of L4 services with other nodes", "err", err)
		}
		failed = err != nil
		select {
		case <-ctx.Done():
			return nil
		case <-pace.After(max(wait, min(cpuShare*time.Since(began), idlePeriod)).Round(period)):
		}
	}
}

// Round exchanges the state once, and returns the time until the next round.
func (s *Syncer) Round(now time.Time) (wait time.Duration, err error) {
	g, d := s.o.Gossip, s.o.Datapath
	transitions, version := d.Transitions()
	young := now.Sub(s.started) < joinTime
	if version == 0 {
		if s.offered, wait = 0, idlePeriod; young {
			wait = period // the first configuration may follow at once
		}
		s.noteOmitted(false)
		s.noteExcess(0)
		return wait, errors.Join(stateRecord.remove(g), flowRecord.remove(g), ringRecord.remove(g))
	}
	living, failed := s.states.read(g)
	states := joinStates(living)
	own := s.election.observe(states, joinStates(failed), d.LostServices(), now)
	_, _, err = publish(g, stateRecord, []state{own, {Transitions: transitions}})
	own.Transitions = transitions
	states[s.o.Node] = own
	s.awaitLostPeers(states)
	leaders, peers := s.election.leaders(states), s.peerTransitions(states)
	err = errors.Join(err, d.FollowTransitions(peers), s.offerRings(leaders, version), s.adoptRings(leaders))
	err = errors.Join(err, s.followFlows(slices.Concat(transitions, peers), young))
	size, publishErr := s.publishFlows(leaders)
	return max(period, time.Duration(size*len(states))*time.Second/bandwidth), errors.Join(err, publishErr)
}

// awaitLostPeers restarts the transitions that this node shares with a peer that it has just lost. That peer may only be cut off,
// and then does the same. Otherwise one side could stop recording, while the other keeps its previous backends and sends
// the unrecorded connections to them after its return.
func (s *Syncer) awaitLostPeers(states map[string]state) {
	for name, last := range s.members {
		if _, lives := states[name]; !lives {
			s.o.Datapath.RestartTransitions(slices.Concat(last.Transitions, states[s.o.Node].Transitions))
		}
	}
	s.members = states
}

func (s *Syncer) peerTransitions(states map[string]state) (all []steering.Transition) {
	for name, one := range states {
		if name != s.o.Node {
			all = append(all, one.Transitions...)
		}
	}
	return all
}

// offerRings publishes the rings of the services that this node leads.
func (s *Syncer) offerRings(leaders map[steering.VIP]string, version uint64) error {
	follows := func(vip steering.VIP) bool { return leaders[vip] != s.o.Node }
	led := slices.DeleteFunc(slices.SortedFunc(maps.Keys(leaders), steering.VIP.Compare), follows)
	if version == s.offered && slices.Equal(led, s.led) {
		return nil
	}
	var rings []steering.Ring
	if len(led) > 0 {
		rings = slices.DeleteFunc(s.o.Datapath.Rings(), func(r steering.Ring) bool { return follows(r.VIP) })
	}
	lists := packRings(rings)
	published, _, err := publish(s.o.Gossip, ringRecord, lists)
	if err != nil {
		return err
	}
	s.offered, s.led = version, led
	s.noteOmitted(published < len(lists))
	return nil
}

// adoptRings replaces each ring that this node doubts with that of its leader.
func (s *Syncer) adoptRings(leaders map[steering.VIP]string) error {
	asked := map[string]bool{}
	for vip, leader := range leaders {
		if leader != s.o.Node && s.election.isDoubted(vip) {
			asked[leader] = true
		}
	}
	if len(asked) == 0 {
		return nil
	}
	offers, _ := s.rings.read(s.o.Gossip)
	var rings []steering.Ring
	for leader := range asked {
		rings = append(rings, slices.DeleteFunc(unpackRings(offers[leader]), func(r steering.Ring) bool {
			return leaders[r.VIP] != leader || !s.election.isDoubted(r.VIP)
		})...)
	}
	return s.o.Datapath.AdoptRings(rings)
}

// followFlows gives the datapath the connections of all peers, and the orphans. A young process may lack records, so it
// removes none that an earlier one has followed.
func (s *Syncer) followFlows(transitions []steering.Transition, young bool) error {
	byMember, failed := s.flows.read(s.o.Gossip)
	delete(byMember, s.o.Node)
	var living, orphans []flowList
	for name, last := range s.living {
		if !s.states.isAlive(name) {
			orphans = append(orphans, last...)
		}
	}
	if young { // a member may have failed before this process began
		orphans = append(orphans, concat(failed)...)
	}
	for _, l := range concat(byMember) {
		if l.Orphans {
			orphans = append(orphans, l)
		} else {
			living = append(living, l)
		}
	}
	s.living, s.orphans = byMember, slices.DeleteFunc(addOrphans(s.orphans, orphans), func(l flowList) bool {
		return !slices.ContainsFunc(transitions, func(t steering.Transition) bool { return t.VIP == l.VIP })
	})
	all := unpackFlows(slices.Concat(s.orphans, living)) // the last record of a connection wins
	return s.o.Datapath.FollowFlows(all, !young || !s.o.Adopted)
}

// publishFlows returns the bytes that it has published.
func (s *Syncer) publishFlows(leaders map[steering.VIP]string) (size int, err error) {
	recorded, err := s.o.Datapath.RecordedFlows()
	if err != nil {
		return 0, err
	}
	own := packFlows(recorded)
	orphans := slices.DeleteFunc(slices.Clone(s.orphans), func(l flowList) bool { return leaders[l.VIP] != s.o.Node })
	published, size, err := publish(s.o.Gossip, flowRecord, slices.Concat(own, orphans))
	s.noteExcess(count(own[min(published, len(own)):]))
	return size, err
}

// concat returns the lists of all members, in the order of their names.
func concat(byMember map[string][]flowList) (all []flowList) {
	for _, name := range slices.Sorted(maps.Keys(byMember)) {
		all = append(all, byMember[name]...)
	}
	return all
}
