package node

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/override"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// In a pool with the key `register`, the commands for backends change running.registered instead of the text. Such an edit
// passes the same steps as any other, but nothing is parsed, and the generation stays. Each node decides in admitted which
// registrations its configuration uses, so that no other edit has to delete one.

const registeredFile = "registered.json" // in data_dir

// isRegistration reports whether a command for a backend concerns the registered backends rather than the text.
func (r running) isRegistration(b api.BackendEdit) bool {
	pool := r.config.Pool(b.ID.Pool)
	if b.RegisteredOnly {
		return true
	}
	if r.isInText(b.ID) {
		return false
	}
	_, exists := r.registered.Find(b.ID)
	return pool != nil && pool.Register != nil || exists && b.Action == "remove"
}

// isInText reports whether the text lists a backend, by its address or by a host name.
func (r running) isInText(id terms.BackendID) bool {
	if r.config.Pool(id.Pool) == nil {
		return false
	}
	b := entry(r, id)
	return b != nil && !b.Found
}

// editRegistered changes one registered backend.
func (lc *Lifecycle) editRegistered(ctx context.Context, b api.BackendEdit, e edit) (api.ChangeResult, error) {
	if now := lc.current(); lc.isAlone() && now.owner == datadir.OwnedFile && !lc.editsOwnFile() {
		return api.ChangeResult{}, ownedByFile(now.file)
	}
	command, _ := json.Marshal(b) // these field types cannot fail to marshal
	e.kind, e.command = registerEdit, string(command)
	e.register = func(now running) (registered.List, error) {
		_, exists := now.registered.Find(b.ID)
		switch err := now.checkRegistration(b); {
		case err != nil:
			return registered.List{}, err
		// A cluster accepts the removal, as it does for the text, so that a client can repeat a command that got no response.
		case !exists && (b.Action == "set" || b.Action == "remove" && lc.isAlone()):
			return registered.List{}, noBackend(b.ID)
		}
		return editedList(now.registered, b, lc.author(e)), nil
	}
	done, err := lc.change(ctx, e)
	if err == nil && b.Action == "add" && !e.DryRun {
		err = lc.host.endDrain(ctx, b.ID, e.By)
	}
	return done, err
}

func (lc *Lifecycle) author(e edit) string { return e.By + " on " + lc.booted.Node.Name }

// checkRegistration returns why a command may not change the registered backends of r.
func (r running) checkRegistration(b api.BackendEdit) error {
	pool := r.config.Pool(b.ID.Pool)
	_, exists := r.registered.Find(b.ID)
	denied := Invalid
	if b.RegisteredOnly {
		denied = Forbidden
	}
	switch {
	case b.Action != "add" && b.Action != "set" && b.Action != "remove":
		return fail(Invalid, "use add, set or remove", "unknown action %q for a backend", b.Action)
	case r.isInText(b.ID):
		return fail(denied, "change it through the admin socket", "backend %s is not registered, but listed in the configuration", b.ID)
	case b.Action == "remove" && exists:
		return nil
	case pool == nil:
		return fail(NotFound, "`lbctl pool list` lists the pools", "there is no pool %q", b.ID.Pool)
	case b.Action != "add" && !exists && entry(r, b.ID) != nil:
		return discoveredOnly(pool, b.ID)
	}
	if err := pool.CheckRegistered(b.ID.Address); err != nil {
		return because(err, denied, "use an address that the pool's key `register` admits, or change that key",
			"%.200q cannot be a registered backend", b.ID)
	}
	return nil
}

// editedList applies a valid command to a list.
func editedList(l registered.List, b api.BackendEdit, by string) registered.List {
	if b.Action == "remove" {
		return l.Without(b.ID, by)
	}
	r, exists := l.Find(b.ID)
	if !exists {
		r = api.Registration{ID: b.ID, Weight: 1}
	}
	r.By = by
	if b.Weight != nil {
		r.Weight = *b.Weight
	}
	if b.Backup != nil {
		r.Backup = *b.Backup
	}
	return l.With(r)
}

// endDrain undrains a backend that has been registered again. Its removal would have ended the drain as well, but a script
// may have failed between the two steps.
func (n *Node) endDrain(ctx context.Context, id terms.BackendID, by string) error {
	if s := n.backends.State(); !s.Shared()[id].Drain {
		return nil
	}
	return n.SetBackendOverride(ctx, api.BackendOverride{ID: id, Drain: new(false)}, api.ChangeOptions{By: by})
}

// registeredAfter returns the registered backends after an edit.
func (e edit) registeredAfter(now running) (registered.List, error) {
	if e.register == nil {
		return now.registered, nil
	}
	if e.Confirm > 0 {
		return registered.List{}, fail(Invalid, "leave --confirm out", "lbd cannot revert a change of a registered backend")
	}
	l, err := e.register(now)
	if err != nil || e.kind == revisionEdit {
		return l, err
	}
	for _, r := range l.Backends {
		if r.Weight < 0 || r.Weight > api.MaxWeight {
			return l, fail(Invalid, "", "the weight of %s must be between 0 and %d, not %d", r.ID, api.MaxWeight, r.Weight)
		}
	}
	if err := l.CheckGrowth(now.registered); err != nil {
		return l, fail(Conflict, "remove those that are retired; `lbctl backend list` lists them", "%v", err)
	}
	return l, nil
}

// buildRegistered is Lifecycle.build for an edit that keeps the text.
func (lc *Lifecycle) buildRegistered(now running, e edit) (then running, err error) {
	then = now
	then.registered, err = e.registeredAfter(now)
	if err != nil {
		return then, err
	}
	// An unconfirmed change blocks the edit, because the text to which it reverts may rely on a registered backend.
	if _, err := e.newTrial(now, lc.now()); err != nil {
		return then, err
	}
	lc.merge(&then)
	return then, nil
}

// UnusedRegistration is a registered backend that the configuration does not admit.
type UnusedRegistration struct {
	api.Registration
	Why error
}

// admitted returns the registered backends that a configuration admits, by pool, and the others.
func admitted(c *config.Config, l registered.List) (byPool map[string][]config.Backend, unused []UnusedRegistration) {
	if len(l.Backends) == 0 {
		return nil, nil
	}
	pools := make(map[string]*config.Pool, len(c.Pools))
	for _, p := range c.Pools {
		pools[p.Name] = p
	}
	byPool = map[string][]config.Backend{}
	for _, r := range l.Backends {
		if err := pools[r.ID.Pool].CheckRegistered(r.ID.Address); err != nil {
			unused = append(unused, UnusedRegistration{r, err})
			continue
		}
		byPool[r.ID.Pool] = append(byPool[r.ID.Pool], config.Backend{Address: r.ID.Address, Weight: r.Weight, Backup: r.Backup, Registered: true})
	}
	return byPool, unused
}

func (r running) knownBackends() override.Known {
	k := override.Known{Config: r.config}
	for _, u := range r.unused { // sorted like the list
		k.Unused = append(k.Unused, u.ID)
	}
	return k
}

// RegisteredBy returns who has registered a backend, or "" if it is not registered.
func (s *Snapshot) RegisteredBy(id terms.BackendID) string {
	r, _ := s.running.registered.Find(id)
	return r.By
}

// UnusedRegistrations returns the registered backends that the configuration does not admit. A witness has no pools, and
// only keeps a copy of the list.
func (s *Snapshot) UnusedRegistrations() []UnusedRegistration {
	if s.Clustered && s.running.isWitness() {
		return nil
	}
	return s.running.unused
}

func unusedNotes(s *Snapshot) []string {
	unused := s.UnusedRegistrations()
	if len(unused) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the configuration does not admit %s, such as %s; `lbctl backend remove` deletes a registration",
		words.Plural(len(unused), "registered backend"), unused[0].ID)}
}

// registeredDifferences lists the changes of the registered backends, for the result of an edit.
func registeredDifferences(now, then running) (all []api.Difference) {
	for _, c := range then.registered.ChangesSince(now.registered) {
		d := api.Difference{Path: registeredPath(c.ID)}
		switch c.Action {
		case "add":
			d.Text = "registered " + c.ID.String()
		case "set":
			d.Text = fmt.Sprintf("changed %s: %s", c.ID, settingsOf(c.Registration))
		default:
			d.Text = "deregistered " + c.ID.String()
		}
		all = append(all, d)
	}
	return all
}

// admissionDifferences lists the registered backends that an edit keeps in the list, but puts into their pool or takes out.
func admissionDifferences(now, then running) (all []api.Difference) {
	before, after := registeredInUse(now.config), registeredInUse(then.config)
	for _, r := range then.registered.Backends {
		if _, existed := now.registered.Find(r.ID); !existed || before[r.ID] == after[r.ID] {
			continue
		}
		if after[r.ID] {
			all = append(all, api.Difference{Path: registeredPath(r.ID), Text: r.ID.String() + " is in use as a registered backend"})
		} else if !then.isInText(r.ID) {
			all = append(all, api.Difference{Path: registeredPath(r.ID), Text: r.ID.String() + " becomes unused, but stays registered"})
		}
	}
	return all
}

func registeredPath(id terms.BackendID) string {
	return "pools." + id.Pool + ".registered." + id.Address
}

func registeredInUse(c *config.Config) map[terms.BackendID]bool {
	all := map[terms.BackendID]bool{}
	for _, p := range c.Pools {
		for _, b := range p.Backends {
			if b.Registered {
				all[b.ID(p.Name)] = true
			}
		}
	}
	return all
}

// withoutRegistered returns a copy of c without its registered backends, which a diff must not show as part of the text.
func withoutRegistered(c *config.Config) *config.Config {
	text := *c
	text.Pools = slices.Clone(c.Pools)
	for i, p := range c.Pools {
		if p.Register != nil {
			pool := *p
			pool.Backends = slices.DeleteFunc(slices.Clone(p.Backends), func(b *config.Backend) bool { return b.Registered })
			text.Pools[i] = &pool
		}
	}
	return &text
}

func settingsOf(r api.Registration) string {
	if r.Backup {
		return fmt.Sprintf("weight %d, backup", r.Weight)
	}
	return fmt.Sprint("weight ", r.Weight)
}

// registeredEvents returns an event for each of the first changes of the registered backends.
func registeredEvents(now, then running) (all []terms.Event) {
	changes := then.registered.ChangesSince(now.registered)
	for _, c := range changes[:min(len(changes), maxFoundEvents)] {
		e := terms.Event{Kind: "backend.registered", Detail: settingsOf(c.Registration) + ", by " + c.By}
		if c.Action == "remove" {
			e = terms.Event{Kind: "backend.deregistered", Detail: "by " + cmp.Or(c.By, "a command on another node")}
		}
		e.Subject = c.ID.String()
		all = append(all, e)
	}
	return all
}

// saveRegistered saves a list that has changed. One that the store has may withdraw access, so a full disk must not keep it
// from this node: retrySave then tries again. The caller holds the changes semaphore.
func (lc *Lifecycle) saveRegistered(l registered.List) error {
	err := lc.dataDir.Save(registeredFile, l)
	switch {
	case err == nil:
		lc.unsavedRegistered.Store(nil)
	case l.Version.IsStored():
		lc.unsavedRegistered.Store(&err)
		return nil
	}
	return err
}

// checkRegistrar returns why this node cannot judge a change of the cluster's registered backends. It must run the
// configuration that the others run, or the safety check would protect the wrong pools.
func (lc *Lifecycle) checkRegistrar(now running, head sharedconfig.Document) error {
	switch {
	case !head.Exists() || now.isWitness():
		return ownedByFile(now.file)
	case now.local().Needs(head):
		return fail(Conflict, "`lbctl status` shows the cause; use another node", "this node cannot apply %s", head.Generation)
	case now.owner == datadir.OwnedFile && lc.peerHoldsSharedConfig():
		return fail(Conflict, "use another node, or run `lbctl config adopt`", "this node does not run the shared configuration")
	}
	return nil
}

// commitRegistered ends Lifecycle.attempt for an edit that keeps the text. base has the store's list.
func (lc *Lifecycle) commitRegistered(
	ctx context.Context, e edit, a *sharedconfig.Attempt, base, then running, done api.ChangeResult,
) (api.ChangeResult, error) {
	done.Changed = then.registered.Version != base.registered.Version
	if !done.Changed || e.DryRun {
		return done, nil
	}
	then.registered, e.commit = a.Register(then.registered), func() error { return a.CommitRegistered(ctx) }
	return lc.finishAttempt(ctx, e, a, then, done)
}

// followingList returns an edit.register that takes the store's list, unless the node has got a newer one in the meantime.
func followingList(stored registered.List) func(running) (registered.List, error) {
	return func(now running) (registered.List, error) {
		if now.registered.Needs(stored) {
			return stored, nil
		}
		return now.registered, nil
	}
}

// applyRegistered switches to the store's list.
func (lc *Lifecycle) applyRegistered(ctx context.Context, stored registered.List) error {
	_, err := lc.changeHere(ctx, edit{kind: revisionEdit, action: "registered backends", register: followingList(stored)})
	return err
}
