package node

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// Before a command takes the last working backends from some traffic, a replacement must pass its check on this node.
// docs/reference/reloads.md lists what this leaves out on purpose. transfers.go finds the traffic that is at risk.
// Probing its new backends may take seconds, during which other commands must go on. So the command
// gives up its locks by failing with errUnprobed, and runs again when the results are there.

const (
	// probeTime is how long an operator's command waits for a backend to pass.
	probeTime = 10 * time.Second
	// followerProbeTime is the same for a node that follows a committed revision. It applies the revision whatever the
	// result, and probes only to learn which of the new backends are ready.
	followerProbeTime = time.Second
)

const probeHint = "start a backend, or correct its address or check, and repeat the command"

var errUnprobed = errors.New("the backends must be probed first")

// A safetyCheck holds the results of the probes for one command. A nil safety check probes nothing, and objects only if traffic is
// left without any backend.
type safetyCheck struct {
	node     *Node
	left     time.Duration // how much longer the command may wait for probes
	isDryRun bool          // the probes must not change the health of any backend

	unprobed []transfer // what the last attempt of the command needs
	view     *poolView  // the configuration to which unprobed belongs
	base     Generation // the generation that an edit was replacing when it began to wait for probes

	mu      sync.Mutex // guards the fields below while probes run
	results map[terms.BackendID]probeResult
	forget  []func() // see Monitor.Verify
}

// probeResult says whether a backend has passed, with the settings that it had in that attempt of the command.
type probeResult struct {
	member
	err error
}

// withSafetyCheck runs a command, and repeats it each time that it fails with errUnprobed, after the probes that it needs.
// Together they take no longer than limit. If that is 0, the command gets a nil safety check.
func (n *Node) withSafetyCheck(ctx context.Context, limit time.Duration, isDryRun bool, command func(*safetyCheck) error) error {
	if limit == 0 || n.opts.Monitor == nil {
		return command(nil)
	}
	g := &safetyCheck{node: n, left: limit, isDryRun: isDryRun, results: map[terms.BackendID]probeResult{}}
	defer func() {
		for _, forget := range g.forget {
			forget()
		}
	}()
	for {
		if err := command(g); !errors.Is(err, errUnprobed) {
			return err
		}
		g.probe(ctx)
		if err := gaveUp(ctx, "the backends are still being probed"); err != nil {
			return err
		}
		// The workers must know the results before the command moves any traffic.
		if err := n.Turn(); err != nil {
			return err
		}
		_ = n.awaitOverrides(ctx) // ignore a timeout, because the command also waits for slow workers
	}
}

// stranded returns the transfers that have no successor, or none that has passed its probe. It also returns errUnprobed
// if other transfers have yet to be probed. view is the state after the command.
func (g *safetyCheck) stranded(view *poolView, all []transfer) (stranded []transfer, _ error) {
	if g == nil {
		return slices.DeleteFunc(all, func(t transfer) bool { return len(t.successors) > 0 }), nil
	}
	g.unprobed, g.view = nil, view
	for _, t := range all {
		if len(t.successors) > 0 {
			t.failure = g.resultOf(t)
		}
		switch {
		case errors.Is(t.failure, errUnprobed) && g.left > 0:
			g.unprobed = append(g.unprobed, t)
		case t.failure != nil || len(t.successors) == 0:
			stranded = append(stranded, t)
		}
	}
	if g.unprobed != nil {
		return stranded, errUnprobed
	}
	return stranded, nil
}

// resultOf returns nil if a successor has passed, and otherwise a probe's error or errUnprobed.
func (g *safetyCheck) resultOf(t transfer) error {
	err := errUnprobed
	for _, m := range t.successors {
		if r, isProbed := g.results[m.id()]; isProbed && r.isProbedLike(m) {
			if r.err == nil {
				return nil
			}
			err = r.err
		}
	}
	return err
}

// reason returns the end of the message that rejects a stranded transfer.
func (t transfer) reason() string {
	if t.failure == nil {
		return ""
	}
	return "; no backend that would get the traffic passed its check within " + probeTime.String() + " (" + t.failure.Error() + ")"
}

// probe probes the successors of all unprobed transfers at once.
func (g *safetyCheck) probe(ctx context.Context) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, g.left)
	defer cancel()
	var probes sync.WaitGroup
	for _, t := range g.unprobed {
		probes.Go(func() { g.probeSuccessors(ctx, t) })
	}
	probes.Wait()
	g.left -= max(time.Since(began), pollEvery) // the minimum bounds the number of attempts
}

func (g *safetyCheck) probeSuccessors(ctx context.Context, t transfer) {
	targets, byID := make([]plan.Target, len(t.successors)), map[terms.BackendID]member{}
	for i, m := range t.successors {
		targets[i], byID[m.id()] = plan.TargetOf(m.pool, m.Backend), m
	}
	u := Update{Config: g.view.config, Files: g.view.files, Rehearsal: g.isDryRun}
	passed, forget, err := g.node.opts.Monitor.Verify(ctx, u, targets)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		err = errors.New(g.view.config.ConcealText(err.Error())) // it may quote the check's path or host
		for id, m := range byID {
			g.results[id] = probeResult{m, err}
		}
		return
	}
	for _, id := range passed {
		g.results[id] = probeResult{member: byID[id]}
	}
	g.forget = append(g.forget, forget)
}

// An override or a canary's share takes effect on a peer as soon as gossip delivers it. That peer may still have a
// backend as down that this node has as up. So the command first asks each peer whether it can spare the traffic too.

// shiftTopic is the call that asks a node whether a shift is safe there.
const shiftTopic = "traffic-shift"

// maxRechecked limits how many successors of a transfer a peer probes early because of that call.
const maxRechecked = 32

// A shift is a command that moves traffic without changing the configuration. One of its fields is set.
type shift struct {
	Override *api.BackendOverride `json:"override,omitempty"`
	Shares   map[string]float64   `json:"shares,omitempty"` // the new shares of canaries, by config.Promote.ID
}

// isUndrain reports whether a shift can only return a backend to service, so that it need not wait for any peer.
func (s shift) isUndrain() bool {
	o, isSet := s.Override, func(flag *bool) bool { return flag != nil && *flag }
	return o != nil && !isSet(o.Drain) && !isSet(o.Disable) && o.Weight == nil && !o.ClearWeight
}

// transfersOf returns this node's state after a shift, and the traffic that the shift puts at risk here.
func (n *Node) transfersOf(s shift) (*poolView, []transfer) {
	now := n.Snapshot()
	before := newPoolView(now.running, now.State).withShares(n.canaries.State().Shares)
	before.state.Admin = n.overridesIn(now.Config)
	after := before.withShares(s.Shares)
	if s.Override != nil {
		after.state.Admin = byAddress(n.backends.State().Preview(*s.Override, now.Name), now.Config)
	}
	return after, transfers(before, after)
}

// applyShift calls apply when a shift is safe on this node and on all peers that answer, or at once if it is forced. It
// applies one shift at a time. If two drains were checked concurrently, they could empty a pool, because each would
// assume that the other's backend stays usable. The same goes for a drain and an edit that removes a backend.
func (n *Node) applyShift(ctx context.Context, s shift, a api.ChangeOptions, apply func() error) error {
	return n.withSafetyCheck(ctx, probeTime, a.DryRun, func(g *safetyCheck) error {
		if !a.Force && !s.isUndrain() {
			if err := n.checkShift(g, s); err != nil {
				return err
			}
			if err := g.awaitPeers(ctx, s); err != nil {
				return err
			}
			if err := n.config.edits.acquire(ctx); err != nil {
				return err
			}
			defer n.config.edits.release()
		}
		if err := n.overrideChanges.acquire(ctx); err != nil {
			return err
		}
		defer n.overrideChanges.release()
		if !a.Force {
			if err := n.checkShift(g, s); err != nil {
				return err
			}
		}
		return apply()
	})
}

func (n *Node) checkShift(g *safetyCheck, s shift) error {
	stranded, err := g.stranded(n.transfersOf(s))
	if len(stranded) > 0 {
		return s.rejection(s.harm(stranded[0]))
	}
	return err
}

// harm describes a stranded transfer.
func (s shift) harm(t transfer) string {
	if o := s.Override; o != nil {
		return o.ID.Address + " is the last usable backend of pool " + o.ID.Pool + ", whose traffic would fail" + t.reason()
	}
	return "traffic would move to pool " + t.pools[0] + ", which has no usable backend" + t.reason()
}

func (s shift) rejection(harm string) error {
	if s.Override != nil {
		return fail(Conflict, "add or undrain another backend first; or "+forceHint, "%s", harm)
	}
	return fail(Conflict, probeHint+"; or "+forceHint, "%s", harm)
}

// awaitPeers waits until no peer objects to a shift. A peer that does not answer cannot hold the command up.
func (g *safetyCheck) awaitPeers(ctx context.Context, s shift) error {
	if g == nil {
		return nil
	}
	deadline := time.Now().Add(g.left)
	for {
		all := g.node.askForChecks(ctx, shiftTopic, s)
		g.left = time.Until(deadline)
		i := slices.IndexFunc(all, func(p api.CheckProgress) bool { return p.State == api.CheckWaiting || p.State == api.CheckUnused })
		if i < 0 {
			return nil
		}
		if g.left <= 0 || all[i].State == api.CheckUnused {
			return s.rejection("on node " + all[i].Node + ", " + all[i].Detail)
		}
		select {
		case <-time.After(pollEvery):
		case <-ctx.Done():
			return gaveUp(ctx, "the backends are still being probed")
		}
	}
}

// replyShift answers api.CheckPassed if a shift is safe on this node, api.CheckUnused if it would leave no backend, and
// api.CheckWaiting if one has yet to pass. It must not block, so it only starts the probes.
func (n *Node) replyShift(request []byte) ([]byte, error) {
	var s shift
	if err := json.Unmarshal(request, &s); err != nil {
		return nil, err
	}
	if n.Snapshot().State.Draining { // this node has no traffic to lose
		return json.Marshal(api.CheckProgress{State: api.CheckPassed})
	}
	view, all := n.transfersOf(s)
	for _, t := range all {
		if len(t.successors) == 0 {
			return json.Marshal(api.CheckProgress{State: api.CheckUnused, Detail: s.harm(t)})
		}
		if !t.lost.facts.HasPassed() || slices.ContainsFunc(t.successors, func(m member) bool { return m.facts.HasPassed() }) {
			continue
		}
		for _, m := range t.successors[:min(len(t.successors), maxRechecked)] {
			n.opts.Monitor.RequirePass(m.id(), state.AfterRefusal) // the mildest cause, which only brings the probes forward
		}
		id := t.successors[0].id()
		t.failure = errors.New(view.config.ConcealText(id.String() + ": " + lastFailure(n.Reports(), id)))
		return json.Marshal(api.CheckProgress{State: api.CheckWaiting, Detail: s.harm(t)})
	}
	return json.Marshal(api.CheckProgress{State: api.CheckPassed})
}
