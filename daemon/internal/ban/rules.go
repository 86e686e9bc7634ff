package ban

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// A rule assumes that a client with many errors is abusive. But after a bad deploy, ordinary users get many errors too.
// So if a large share of the active clients exceed a rule, the rule lifts its recent bans and stops banning for a
// while.
const (
	stopTime = sampleMinutes * time.Minute
	// minCrowd is how many clients must trigger a rule before the rule can be suspended. Without this minimum, a single
	// scanner could suspend the rule at night, when it may be the only active client.
	minCrowd = 5
	// The share of clients that trigger a rule is measured over recentMinutes as well as over the longer sampleMinutes.
	// The short window reveals a new fault sooner: on a site where visitors come and go, the long window is still full
	// of clients that left before the fault began.
	recentMinutes = 2
)

// rules holds the ban rules and the sample of active clients. Controller.mu guards it.
type rules struct {
	settings *config.ProtectSettings
	byName   map[string]*rule
	active   sample
}

type rule struct {
	*config.BanRule
	reason       string                 // the result of Reason
	offenders    map[netip.Prefix]int64 // when each sampled client exceeded the rule; cleared when the rule stops
	stoppedUntil int64                  // Unix milliseconds, or 0 while the rule is in force
	percent      int                    // percentage of clients that had triggered the rule when it was suspended
}

func (r *rule) kind() kind {
	if r.DryRun {
		return dryRun
	}
	return automatic
}

// disowns reports whether an entry comes from a rule that this node lacks or has configured differently.
func (rs *rules) disowns(e entry) bool {
	if e.Kind == manual {
		return false
	}
	r := rs.byName[e.By]
	return r == nil || e.Kind != r.kind() || e.Reason != r.reason || e.Network != rs.settings.ClientNetwork(e.Network.Addr())
}

// SetRules applies a configuration. When a rule is removed or changed, its bans end on this node. If this node created
// such a ban, it lifts the ban for the whole cluster. If another node created it, this node just stops enforcing it,
// because the other node may have a newer configuration.
func (c *Controller) SetRules(settings *config.ProtectSettings) {
	_, _ = c.create(func(now int64) ([]entry, error) {
		byName := map[string]*rule{}
		for _, r := range settings.Ban {
			byName[r.Name] = &rule{BanRule: r, reason: r.Reason()}
			if old := c.rules.byName[r.Name]; old != nil && reflect.DeepEqual(old.BanRule, r) {
				byName[r.Name] = old
			}
		}
		c.rules.settings, c.rules.byName = settings, byName
		if s := c.derive(now); !slices.Equal(s.Bans, c.State().Bans) {
			c.current.Store(s)
		}
		return c.removals(now, func(e entry) bool { return e.Node == c.opts.Node && c.rules.disowns(e) }), nil
	})
}

// removals returns the entries that end the selected bans.
func (c *Controller) removals(now int64, selects func(entry) bool) (all []entry) {
	for _, e := range c.table {
		if e.Until > now && selects(e) {
			all = append(all, entry{key: e.key})
		}
	}
	return all
}

// Judge applies the rules to a worker's report, and returns the new bans. If the table is full, the new bans evict the
// automatic bans that expire first. Workers are not trusted, so the report determines neither the size of the banned
// network nor the duration.
func (c *Controller) Judge(report stats.BanReport, isExempt func(netip.Prefix) bool) (added []api.Ban) {
	entries, _ := c.create(func(now int64) (entries []entry, _ error) {
		if len(c.rules.byName) == 0 {
			return nil, nil
		}
		minute, settings := now/time.Minute.Milliseconds(), c.rules.settings
		for _, a := range report.Active {
			if network := settings.ClientNetwork(a.Address); network.IsValid() && !isExempt(network) {
				c.rules.active.add(minute, a, network)
			}
		}
		offenders := map[string][]netip.Prefix{}
		for _, o := range report.Offenders {
			if network := settings.ClientNetwork(o.Address); network.IsValid() && !isExempt(network) {
				offenders[o.Rule] = append(offenders[o.Rule], network)
			}
		}
		samples := [][]netip.Prefix{c.rules.active.clients(minute, recentMinutes), c.rules.active.clients(minute, sampleMinutes)}
		for _, configured := range settings.Ban {
			r := c.rules.byName[configured.Name]
			r.remember(offenders[r.Name], samples, now)
			if share := c.shareHit(r, samples, now); share > float64(r.MaxBanned) && !r.DryRun {
				c.stop(r, share, now)
			}
			if r.stoppedUntil <= now {
				entries = c.appendBans(entries, r, offenders[r.Name], now)
			} else {
				entries = append(entries, c.liftRecent(r, now)...)
			}
		}
		return entries, nil
	})
	for _, e := range entries {
		if e.Until != 0 {
			added = append(added, e.public())
		}
	}
	return added
}

// remember records which sampled clients have just triggered the rule. It forgets earlier offenders after stopTime, or
// when they are no longer in any sample.
func (r *rule) remember(offenders []netip.Prefix, samples [][]netip.Prefix, now int64) {
	kept := map[netip.Prefix]int64{}
	for _, clients := range samples {
		for _, network := range clients {
			if slices.Contains(offenders, network) {
				kept[network] = now
			} else if at := r.offenders[network]; now-at < stopTime.Milliseconds() {
				kept[network] = at
			}
		}
	}
	r.offenders = kept
}

// shareHit returns the fraction of clients that have triggered rule r, on this node or another. It computes the
// fraction for each sample of clients, and returns the largest. Samples with fewer than minCrowd offenders are skipped.
func (c *Controller) shareHit(r *rule, samples [][]netip.Prefix, now int64) (share float64) {
	for _, clients := range samples {
		hit := 0
		for _, network := range clients {
			if e := c.table[key{network, automatic}]; r.offenders[network] != 0 || e.Until > now && e.By == r.Name {
				hit++
			}
		}
		if hit >= minCrowd {
			share = max(share, float64(hit)/float64(len(clients)))
		}
	}
	return share
}

// stop suspends a rule, so that it bans no more clients. If the rule is already stopped, it stays stopped for longer.
func (c *Controller) stop(r *rule, share float64, now int64) {
	if r.stoppedUntil <= now {
		r.percent = int(100 * share)
		c.opts.Changed()
		c.Wake()
	}
	r.stoppedUntil, r.offenders = now+stopTime.Milliseconds(), nil
}

// liftRecent returns removal entries for a suspended rule's recent bans. It includes the bans created on other nodes,
// because those nodes may see too few clients to suspend the rule themselves.
func (c *Controller) liftRecent(r *rule, now int64) []entry {
	return c.removals(now, func(e entry) bool {
		began := e.Until - r.For.Milliseconds()
		return e.Kind == automatic && e.By == r.Name && now-began <= stopTime.Milliseconds()
	})
}

// appendBans appends a ban by rule r for each network, unless the network already has a ban of the same kind.
func (c *Controller) appendBans(entries []entry, r *rule, networks []netip.Prefix, now int64) []entry {
	for _, network := range networks {
		e := entry{key: key{network, r.kind()}, Until: now + r.For.Milliseconds(), Reason: r.reason, By: r.Name}
		old := c.table[e.key]
		isBanned := old.Until > now && !c.rules.disowns(old)
		if !isBanned && !slices.ContainsFunc(entries, func(other entry) bool { return other.key == e.key }) {
			entries = append(entries, e)
		}
	}
	return entries
}

// resumeRules puts stopped rules back in force once their time is up, and reports whether any rule is still stopped.
func (c *Controller) resumeRules() (anyStopped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.rules.byName {
		if r.stoppedUntil > c.opts.Now().UnixMilli() {
			anyStopped = true
		} else if r.stoppedUntil != 0 {
			r.stoppedUntil = 0
			c.opts.Changed()
		}
	}
	return anyStopped
}

func (c *Controller) stoppedRules() (all []api.Problem) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(c.rules.byName)) {
		if r := c.rules.byName[name]; r.stoppedUntil > c.opts.Now().UnixMilli() {
			all = append(all, api.Problem{
				Subject: "protect",
				Text: fmt.Sprintf("the ban rule %s has stopped and lifted its recent bans, because %d %% of the active clients got %s",
					name, r.percent, r.reason),
				Do: fmt.Sprintf("check whether the site is failing; "+
					"the rule resumes %d minutes after the failures end. If these clients are attackers, raise protect.ban.%s.max_banned",
					sampleMinutes, name),
			})
		}
	}
	return all
}
