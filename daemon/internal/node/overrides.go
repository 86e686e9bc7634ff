package node

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// changeOverrides computes new drains of the node and its listeners, saves them, and returns
// when the workers and the fast path have applied them.
func (n *Node) changeOverrides(
	ctx context.Context, a api.ChangeOptions, next func(*Snapshot) (datadir.Overrides, error), e terms.Event,
) error {
	if err := n.saveOverrides(ctx, a, next, e); err != nil || a.DryRun {
		return err
	}
	return n.awaitOverrides(ctx)
}

func (n *Node) saveOverrides(ctx context.Context, a api.ChangeOptions, next func(*Snapshot) (datadir.Overrides, error), e terms.Event) error {
	if err := n.AwaitServing(ctx); err != nil {
		return err
	}
	if err := n.overrideChanges.acquire(ctx); err != nil {
		return err
	}
	defer n.overrideChanges.release()
	now := n.snapshot.Load()
	if err := checkMatch(a, now.Generation); err != nil {
		return err
	}
	overrides, err := next(now)
	if err != nil || a.DryRun {
		return err
	}
	overrides.Backends = nil // not saved here, because package override saves them
	saveErr := n.overrideWriter.Do(datadir.OverrideTimeout, func() error { return n.dataDir.WriteOverrides(overrides) })
	if saveErr != nil && !errors.Is(saveErr, datadir.ErrHanging) {
		return n.unsavedOverride(saveErr)
	}
	err = n.do(func() {
		n.overrides = overrides
		n.updateNodeDrain()
		// Update the drains now instead of at the next tick. Otherwise a drain that is ended and at once started again
		// could inherit the old drain's state.
		n.updateListenerDrains()
		n.event(e)
	})
	if err == nil && saveErr != nil {
		return n.unsavedOverride(saveErr)
	}
	return err
}

// overrideTimeout bounds how long a command waits for the workers. A busy worker applies an
// override within milliseconds.
const overrideTimeout = 5 * time.Second

// errOverrideUnconfirmed means that lbd stopped after saving an override, but before all workers had confirmed it. The
// client repeats the command on the next supervisor. That is harmless, and resumes the wait for the workers.
var errOverrideUnconfirmed = fail(Restart, "repeat the command", "the override is saved, but lbd stopped before every worker had it")

// awaitOverrides waits until the saved overrides are in force. From then on a drained backend gets no new traffic, so a
// caller that sees its request count at zero can trust that it is empty.
func (n *Node) awaitOverrides(ctx context.Context) error {
	defer n.stats.forget()
	ctx, cancel := context.WithTimeout(ctx, overrideTimeout)
	defer cancel()
	lacking := n.opts.Supervisor.AwaitState(ctx)
	if !n.awaitSteering(ctx) {
		lacking = append(lacking, "the fast path")
	}
	switch {
	case lacking == nil:
		return nil
	// The wait did not time out but was cancelled, for example because an upgrade is replacing the supervisor.
	case !errors.Is(ctx.Err(), context.DeadlineExceeded):
		return errOverrideUnconfirmed
	}
	return fail(Late, "repeat the command to wait again; lbd replaces a worker that does not respond for 30 s",
		"the override is saved, but after %s it is not in force in %s", overrideTimeout, words.SomeOf(lacking))
}

// awaitSteering waits until the fast path has applied the overrides, and returns false if ctx ends first. The fast path
// is not updated while a configuration change opens and closes sockets, so such a change prolongs the wait.
func (n *Node) awaitSteering(ctx context.Context) bool {
	if n.opts.Datapath == nil {
		return true
	}
	for {
		steers := false
		if err := n.do(func() { steers = n.steersOverrides() }); err != nil || steers {
			return steers
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return false
		}
	}
}

// steersOverrides reports whether the datapath is up to date with the current overrides and bans.
func (n *Node) steersOverrides() bool {
	want, have := plan.Derive(n.observe()).Steering, n.applied.Steering
	return slices.Equal(want.Withdrawn, have.Withdrawn) && reflect.DeepEqual(want.Services, have.Services) &&
		slices.Equal(want.Sources, have.Sources)
}

// DrainNode starts or ends the drain of this node.
func (n *Node) DrainNode(ctx context.Context, name string, drain bool, a api.ChangeOptions) error {
	self := n.booted.Node.Name
	if name != "" && name != self {
		return n.otherNode(name, verb(drain))
	}
	return n.changeOverrides(ctx, a, func(now *Snapshot) (datadir.Overrides, error) {
		o := now.Overrides
		switch {
		case drain && o.DrainSince.IsZero():
			o.DrainSince = n.opts.Now().UTC()
		case !drain:
			o.DrainSince = time.Time{}
		}
		return o, nil
	}, terms.Event{Kind: "node." + verb(drain), Subject: self, Detail: "by " + a.By})
}

func verb(drain bool) string {
	if drain {
		return "drain"
	}
	return "undrain"
}

// MayLeave rejects a request to leave that was sent to the wrong node, or made for another
// generation.
func (n *Node) MayLeave(name string, a api.ChangeOptions) error {
	if name != "" && name != n.booted.Node.Name {
		if slices.Contains(n.Unreachable(), name) {
			return fail(OtherNode, "if it is gone for good, run `lbctl node leave --dead "+name+"`", "node %s is unreachable", name)
		}
		return n.otherNode(name, "leave")
	}
	return checkMatch(a, n.snapshot.Load().Generation)
}

// Dismiss treats an unreachable node as having left, so that commands no longer report that node.
func (n *Node) Dismiss(name string, a api.ChangeOptions) error {
	if !slices.Contains(n.Unreachable(), name) {
		return fail(NotFound, "to remove a live node, run `lbctl node leave` on it", "there is no unreachable node %q", name)
	}
	if err := checkMatch(a, n.snapshot.Load().Generation); err != nil || a.DryRun {
		return err
	}
	n.opts.Cluster.Dismiss(name)
	return nil
}

// otherNode returns the error for a command aimed at another node. The error tells the operator to run the command on
// that node, because a node's weight can be changed only by the node itself.
func (n *Node) otherNode(name, verb string) error {
	if n.opts.Cluster != nil {
		for _, p := range n.opts.Cluster.Peers() {
			if p.Name == name {
				return fail(OtherNode, fmt.Sprintf("run `lbctl node %s` on %s (%s)", verb, name, p.Address),
					"this is node %s; only %s itself can %s", n.booted.Node.Name, name, verb)
			}
		}
	}
	return fail(NotFound, "`lbctl node list` lists the nodes", "there is no node %q", name)
}

// Errors of Supervisor.DrainWorker.
var (
	ErrNoWorker   = errors.New("no such worker")
	ErrLastWorker = errors.New("no other worker serves")
)

// DrainWorker starts or ends the drain of a worker. The supervisor remembers the drain until the next upgrade.
func (n *Node) DrainWorker(ctx context.Context, name string, drain bool, a api.ChangeOptions) error {
	return n.changeWorkers(ctx, a, func(ctx context.Context) error {
		defer n.stats.forget()
		err := n.opts.Supervisor.DrainWorker(ctx, name, drain)
		switch {
		case errors.Is(err, ErrNoWorker):
			return fail(NotFound, "`lbctl worker list` lists the workers; those replaced by an upgrade are already draining",
				"there is no serving worker %q", name)
		case errors.Is(err, ErrLastWorker):
			return fail(Conflict, "use `lbctl node drain` to drain the node, or `lbctl upgrade` to replace its workers",
				"%s is the last serving worker", name)
		case err != nil:
			return because(err, Unwritable, datadir.WriteHint, "the worker was not changed")
		}
		n.event(terms.Event{Kind: "worker." + verb(drain), Subject: "worker " + name, Detail: "by " + a.By})
		return nil
	})
}

// Upgrade replaces the workers with new workers that run binary. After an error the old workers keep serving.
func (n *Node) Upgrade(ctx context.Context, binary string, a api.ChangeOptions) error {
	return n.changeWorkers(ctx, a, func(ctx context.Context) error {
		self := n.booted.Node.Name
		n.event(terms.Event{Kind: "node.upgrade", Subject: self, Detail: "by " + a.By})
		if err := n.opts.Supervisor.Upgrade(ctx, binary); err != nil {
			n.event(terms.Event{Kind: "node.upgrade-failed", Subject: self, Detail: api.Public(err)})
			return because(err, NotReady, "", "the upgrade failed and the old workers keep serving")
		}
		return nil
	})
}

// changeWorkers executes a change of the worker processes. No configuration change runs
// meanwhile, and the change continues if the client disconnects.
func (n *Node) changeWorkers(ctx context.Context, a api.ChangeOptions, change func(context.Context) error) error {
	if err := n.AwaitServing(ctx); err != nil {
		return err
	}
	if err := n.config.changes.acquire(ctx); err != nil {
		return err
	}
	defer n.config.changes.release()
	if err := checkMatch(a, n.snapshot.Load().Generation); err != nil || a.DryRun {
		return err
	}
	if err := change(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	return afterEffect(n.do(func() { n.datapath.force = true }))
}

// AnnounceUpgrade takes the place of Upgrade for a compiled configuration. AnnounceUpgrade only records the event,
// because the next supervisor replaces the workers.
func (n *Node) AnnounceUpgrade(ctx context.Context, a api.ChangeOptions) error {
	return n.changeWorkers(ctx, a, func(context.Context) error {
		n.event(terms.Event{Kind: "node.upgrade", Subject: n.booted.Node.Name, Detail: "by " + a.By})
		return nil
	})
}
