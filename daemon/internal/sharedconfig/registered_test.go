package sharedconfig

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
)

// register gives a backend a weight, or removes it if the weight is 0.
func (m *member) register(request, address string, weight int) (Result, error) {
	ctx, id := context.Background(), terms.BackendID{Pool: "app", Address: address}
	return m.Edit(ctx, Request{ID: request, Command: fmt.Sprint(address, weight), Registers: true}, func(a *Attempt) error {
		if weight == 0 {
			a.Register(a.Head.Registered.Without(id, "ann"))
		} else {
			a.Register(a.Head.Registered.With(api.Registration{ID: id, Weight: weight, By: "ann"}))
		}
		return a.CommitRegistered(ctx)
	})
}

func (m *member) applyRegistered(_ context.Context, stored registered.List) error {
	m.set(func(l *Local) {
		if l.Registered.Needs(stored) {
			l.Registered = stored
		}
	})
	return nil
}

func (m *member) weights() map[string]int {
	all := map[string]int{}
	for _, r := range m.runs().Registered.Backends {
		all[r.ID.Address] = r.Weight
	}
	return all
}

// TestEveryAcknowledgedRegistrationTakesEffectOnce adds changes of the registered backends to the model of edits. They
// must create no revision, which model.check would notice.
func TestEveryAcknowledgedRegistrationTakesEffectOnce(t *testing.T) {
	t.Parallel()
	url := etcdtest.Start(t)
	rapid.Check(t, func(t *rapid.T) {
		m := &registeredModel{model: &model{site: newSite(t, url, 3).start(), numbers: map[string]uint64{}}, weights: map[string]int{}}
		m.added(m.nodes[0], m.word())
		t.Repeat(map[string]func(*rapid.T){"register": m.register, "register again": m.register, "repeat": m.repeat,
			"deploy": m.add, "restart": m.restart, "recover": m.recover, "": m.check})
		m.agreeOnWeights()
	})
}

type registeredModel struct {
	*model
	weights map[string]int
	repeats []func(*member) (Result, error) // the requests that the store has receipts for
}

func (m *registeredModel) register(t *rapid.T) {
	n, other, request := m.live(t), m.live(t), m.word()
	address, weight := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "address"), rapid.IntRange(0, 2).Draw(t, "weight")
	fault := rapid.SampledFrom([]func(send func() error) error{
		func(send func() error) error { return send() },
		func(func() error) error { return context.DeadlineExceeded },
		func(send func() error) error { return errors.Join(send(), context.DeadlineExceeded) },
		func(send func() error) error {
			m.late = append(m.late, send)
			return context.DeadlineExceeded
		},
		func(send func() error) error {
			if other != n {
				word := m.word()
				m.registered(other, word, word, 1)
			}
			return send()
		},
	}).Draw(t, "fault")
	n.fault.Store(&fault)
	m.registered(n, request, address, weight)
}

func (m *registeredModel) registered(n *member, request, address string, weight int) {
	done, err := n.register(request, address, weight)
	if err != nil || !done.Committed {
		m.t.Fatalf("register %s on %s: %+v, %v", address, n.opts.Node, done, err)
	}
	m.weights[address] = weight
	maps.DeleteFunc(m.weights, func(_ string, weight int) bool { return weight == 0 })
	m.repeats = append(m.repeats, func(n *member) (Result, error) { return n.register(request, address, weight) })
	results := n.AwaitRegistered(context.Background(), done)
	for _, p := range m.nodes {
		if !p.dead.Load() && !maps.Equal(p.weights(), m.weights) {
			m.t.Fatalf("%s has %v after the results %v, want %v", p.opts.Node, p.weights(), results, m.weights)
		}
	}
}

func (m *registeredModel) repeat(t *rapid.T) {
	m.model.repeat(t)
	if len(m.repeats) == 0 {
		return
	}
	if done, err := rapid.SampledFrom(m.repeats).Draw(t, "request")(m.live(t)); err != nil || !done.Committed {
		t.Fatalf("a repeated request: %+v, %v", done, err)
	}
}

func (m *registeredModel) recover(t *rapid.T) {
	m.repeats = nil
	m.model.recover(t)
}

func (m *registeredModel) agreeOnWeights() {
	for _, n := range m.nodes {
		if n.dead.Load() {
			n.start()
		}
		m.until(fmt.Sprint(n.opts.Node, " has ", m.weights), func() bool { return maps.Equal(n.weights(), m.weights) })
	}
}

func TestAnEditRunsAgainIfARegistrationOvertakesIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2).start()
	s.nodes[0].mustAdd("first")
	var seen []int
	_, err := s.nodes[0].Edit(t.Context(), Request{}, func(a *Attempt) error {
		seen = append(seen, len(a.Head.Registered.Backends))
		if len(seen) == 1 {
			if _, err := s.nodes[1].register("", "a", 1); err != nil {
				return err
			}
		}
		return a.Commit(t.Context(), []byte("second"))
	})
	if err != nil || !slices.Equal(seen, []int{0, 1}) {
		t.Errorf("the attempts saw %v registered backends: %v", seen, err)
	}
}

func TestARegistrationDoesNotWaitForAnEarlierRelease(t *testing.T) {
	head := state.Revision{Generation: state.Generation{Counter: 2, Node: "n1"}, Incarnation: 1}
	version := registered.Version{Origin: "o", Incarnation: 1, Counter: 1}
	for want, r := range map[string]Report{
		api.EditIndependent: {Seen: head, Runs: head},
		api.EditRejected:    {Seen: head, Error: "unknown key"},
		api.EditPending:     {Seen: head, Runs: head, Registered: new(registered.Version)},
		api.EditApplied:     {Seen: head, Independent: true, Registered: &version},
	} {
		if got := registeredVerdict(Peer{Alive: true}, r, head, version); got.State != want {
			t.Errorf("%+v: got %+v, want %s", r, got, want)
		}
	}
}
