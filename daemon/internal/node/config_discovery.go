package node

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// These intervals pace how discovered backends are applied.
const (
	firstAnswer          = 2 * time.Second // how long a change waits for a new source's first response
	discoveryUpdateEvery = time.Second     // minimum time between two updates
	discoveryRetryDelay  = 5 * time.Second // retry delay after the workers rejected an update
)

// discoveryState tracks the updates that send newly discovered backends to the workers. Owned by the loop in Node.Run.
type discoveryState struct {
	due   bool // a source may have new results
	busy  bool // an update is in progress
	after time.Time
	err   error // nil if the last update succeeded
}

// sources returns the discovery sources of all pools in c, without duplicates.
func sources(c *config.Config) []config.Discovery {
	var all []config.Discovery
	seen := map[string]bool{}
	for _, p := range c.Pools {
		for _, d := range p.Sources() {
			if name := d.String(); !seen[name] {
				seen[name], all = true, append(all, d)
			}
		}
	}
	return all
}

// follow makes discovery watch exactly the sources that c uses.
func (lc *Lifecycle) follow(c *config.Config) {
	if lc.finder != nil {
		lc.finder.Follow(sources(c))
	}
}

// find adds the discovered backends to a configuration. If a discovery source is new, find briefly waits for its first
// response. Without that wait, the pool would start without the source's backends, and might reject the first requests.
// If no response arrives in time, the pool starts with only the backends that the configuration lists.
func (lc *Lifecycle) find(ctx context.Context, r *running) {
	if lc.finder != nil {
		fresh := slices.DeleteFunc(sources(r.listed), func(d config.Discovery) bool { return lc.finder.Found(d) != nil })
		if len(fresh) > 0 {
			ctx, cancel := context.WithTimeout(ctx, firstAnswer)
			defer cancel()
			lc.finder.Await(ctx, fresh)
		}
	}
	lc.merge(r)
}

// merge adds the registered backends and the last good results of the sources to the configuration.
func (lc *Lifecycle) merge(r *running) {
	found := lc.lastFound(r.listed)
	registered, unused := admitted(r.listed, r.registered)
	for pool, backends := range registered {
		found[pool] = append(backends, found[pool]...) // the settings of the first entry for an address count
	}
	r.config, r.found, r.unused = r.listed, nil, unused
	if lc.finder != nil || len(found) > 0 {
		r.config = lc.foundByPool.Merge(r.listed, found)
	}
	if len(found) > 0 {
		r.found = lc.foundByPool.Encode(found)
	}
}

// lastFound returns the last good results of the sources, by pool.
func (lc *Lifecycle) lastFound(c *config.Config) map[string][]config.Backend {
	found := map[string][]config.Backend{}
	if lc.finder == nil {
		return found
	}
	// Read the lookup status before the results. In the opposite order, a name that resolved in between would count as
	// answered, but its addresses would be missing.
	sources := lc.finder.Sources()
	for _, p := range c.Pools {
		backends := withoutGoneNames(p, discovered.Collect(p, lc.finder.Found), sources)
		for _, name := range unansweredNames(p, sources) {
			// Add a placeholder for the name, unless an earlier process has saved addresses for it.
			if !slices.ContainsFunc(backends, func(b config.Backend) bool { return b.Name == name }) {
				backends = append(backends, discovered.Unanswered(name))
			}
		}
		if len(backends) > 0 {
			found[p.Name] = backends
		}
	}
	return found
}

// RefreshNames looks up a pool's host names again, after one of the pool's backends has failed. The call does not wait
// for the lookups.
func (n *Node) RefreshNames(pool string) {
	if c := n.Snapshot().Config; c != nil && c.Pool(pool) != nil && n.opts.Discovery != nil {
		n.opts.Discovery.Refresh(c.Pool(pool).Sources())
	}
}

// withoutGoneNames removes the addresses of host names that no longer exist, because those addresses may be reassigned
// to another application. DNS itself may be at fault, though, so the addresses are kept in two cases:
//   - Removing them would leave the pool empty.
//   - The pool has "balance: first". The backend may then be a primary database, and removing it would cause a
//     failover.
func withoutGoneNames(p *config.Pool, found []config.Backend, sources []api.SourceStatus) []config.Backend {
	if p.Names == nil || p.OneAtATime() {
		return found
	}
	rest := slices.DeleteFunc(slices.Clone(found), func(b config.Backend) bool {
		return b.Name != "" && statusOfName(b.Name, sources).Gone
	})
	if len(rest) == 0 && len(p.Backends) == len(p.Names) {
		return found
	}
	return rest
}

// statusOfName returns the lookup status of a host name, or the zero value. sources must be sorted by name.
func statusOfName(name string, sources []api.SourceStatus) api.SourceStatus {
	i, known := slices.BinarySearchFunc(sources, config.Discovery{DNS: name}.String(),
		func(s api.SourceStatus, name string) int { return strings.Compare(s.Name, name) })
	if !known {
		return api.SourceStatus{}
	}
	return sources[i]
}

// unansweredNames returns the pool's host names that are still waiting for their first DNS answer. "No such name"
// counts as an answer. The result is always empty for a pool without "balance: first". sources must be sorted by name.
func unansweredNames(p *config.Pool, sources []api.SourceStatus) (names []string) {
	if !p.OneAtATime() {
		return nil
	}
	for _, name := range p.Names {
		if s := statusOfName(name, sources); s.Backends == 0 && !s.Missing {
			names = append(names, name)
		}
	}
	return names
}

// unansweredProblems reports each "balance: first" pool in which a host name has had no DNS answer yet. That host may
// be the primary, so the pool does not use the backends listed after it.
func unansweredProblems(s *Snapshot) (all []api.Problem) {
	for _, p := range s.Config.Pools {
		if names := unansweredNames(p, s.Sources); names != nil && s.Serving && len(all) < words.MaxNamed {
			all = append(all, api.Problem{Subject: api.AboutPool.Named(p.Name),
				Text: "uses no backend after " + words.SomeOf(names) + ", because that name does not resolve and may be the primary",
				Do:   "repair DNS, add the name to /etc/hosts, or remove it from the pool"})
		}
	}
	return all
}

// discovered returns the channel that signals discovery changes, or nil if there is no Discovery.
func (n *Node) discovered() <-chan struct{} {
	if n.opts.Discovery == nil {
		return nil
	}
	return n.opts.Discovery.Changed()
}

// tickDiscovery applies new discovery results in a separate goroutine. Updates run one at a time, at least discoveryUpdateEvery
// apart.
func (lc *Lifecycle) tickDiscovery() {
	f := &lc.discovery
	now := lc.now()
	if !f.due || f.busy || now.Before(f.after) {
		return
	}
	f.due, f.busy, f.after = false, true, now.Add(discoveryUpdateEvery)
	lc.group.Go(func() {
		err := lc.applyDiscovered()
		lc.host.doUnlessStopped(func() {
			f.busy, f.err = false, err
			if err != nil {
				f.due, f.after = true, lc.now().Add(discoveryRetryDelay)
			}
		})
	})
}

// applyDiscovered sends the workers the running configuration with the newest discovery results. The configuration text
// and the generation do not change.
func (lc *Lifecycle) applyDiscovered() error {
	ctx, cancel := context.WithTimeout(context.Background(), applyTime)
	defer cancel()
	if err := lc.beginEdit(ctx); err != nil {
		return err
	}
	defer lc.endEdit()
	now := lc.current()
	then := now
	lc.merge(&then)
	defer lc.saveDiscovered(then.listed)
	if bytes.Equal(then.found, now.found) {
		return nil
	}
	if _, err := lc.switchTo(ctx, then, edit{kind: discoveryEdit}); err != nil {
		return err
	}
	for _, e := range foundEvents(now.config, then.config) {
		lc.host.event(e)
	}
	return nil
}

// saveDiscovered saves the discovery results for the next start. An error is only logged, because this process has the
// results in memory.
func (lc *Lifecycle) saveDiscovered(c *config.Config) {
	all := map[string][]config.Backend{}
	for _, d := range sources(c) {
		if found := lc.finder.Found(d); found != nil {
			all[d.String()] = found
		}
	}
	if maps.EqualFunc(all, lc.keptFound, slices.Equal[[]config.Backend]) {
		return
	}
	if err := lc.dataDir.WriteFound(lc.foundBySource.Encode(all)); err != nil {
		lc.log.Warn("save the discovered backends", "err", err)
		return
	}
	lc.keptFound = all
}

// maxFoundEvents limits how many events one discovery update records.
const maxFoundEvents = 20

// foundEvents returns one event for each pool whose discovered backends changed. The event names the added and removed
// backends.
func foundEvents(old, then *config.Config) []terms.Event {
	var all []terms.Event
	for _, p := range then.Pools {
		was := old.Pool(p.Name)
		if p.Discover == nil && p.Names == nil || was == nil || was == p || len(all) == maxFoundEvents {
			continue
		}
		came, went := missingFrom(was, p), missingFrom(p, was)
		if len(came)+len(went) == 0 {
			continue
		}
		var parts []string
		if came != nil {
			parts = append(parts, "+ "+words.SomeOf(came))
		}
		if went != nil {
			parts = append(parts, "- "+words.SomeOf(went))
		}
		if p.Discover != nil {
			parts = append(parts, "by "+p.Discover.String())
		}
		all = append(all, terms.Event{Kind: "pool.discovered", Subject: p.Name, Detail: strings.Join(parts, " ")})
	}
	return all
}

// missingFrom returns the backends that are in pool b but not in pool a.
func missingFrom(a, b *config.Pool) []string {
	has := map[string]bool{}
	for _, x := range a.Backends {
		has[x.Address] = true
	}
	var all []string
	for _, x := range b.Backends {
		switch {
		case has[x.Address]:
		case x.Name != "":
			all = append(all, x.Address+" ("+x.Name+")")
		default:
			all = append(all, x.Address)
		}
	}
	return all
}

// sourceProblems returns a problem for each discovery source that is failing or has unusable records. For a failing
// source, the text also says which backends lbd uses in the meantime.
func sourceProblems(all []api.SourceStatus, f discoveryState) []api.Problem {
	var out []api.Problem
	for _, s := range all {
		if s.Err == nil && s.Skipped == 0 {
			continue
		}
		if len(out) == words.MaxNamed {
			return append(out,
				api.Problem{
					Subject: "discovery", Text: "has more sources that are failing", Do: "`lbctl pool list` lists the pools and their sources",
				})
		}
		if s.Err == nil {
			out = append(out,
				api.Problem{Subject: api.AboutDiscovery.Named(s.Name), Do: "correct or remove this entry in the source; lbd uses all other entries",
					Text: fmt.Sprintf("skips %s: %s", words.Plural(s.Skipped, "unusable record"), firstLine(s.Reasons))})
			continue
		}
		kept := "it has never responded, so its pools have only the configured backends"
		if s.Backends > 0 {
			kept = fmt.Sprintf("lbd keeps using the last result: %s", words.Plural(s.Backends, "backend"))
			if s.Gone {
				kept += ". The name no longer exists, so a pool that has other backends uses only those, unless it has `balance: first`"
			}
		}
		out = append(out, api.Problem{Subject: api.AboutDiscovery.Named(s.Name), Kind: "failing",
			Text: fmt.Sprintf("has been failing since %s: %s; %s",
				s.Failing.UTC().Format(time.RFC3339), firstLine(api.Public(s.Err)), kept), Do: "fix the source; lbd retries automatically"})
	}
	if f.err != nil {
		out = append(out, api.Problem{
			Subject: "discovery", Text: "cannot use its newest result: " +
				firstLine(api.Public(f.err)), Do: "check the log; lbd retries automatically",
		})
	}
	return out
}
