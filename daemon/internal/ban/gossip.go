package ban

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
)

// A ban table can reach a megabyte, which is too much for every node to send after each new ban. So the nodes divide
// the work:
//   - Every node publishes its own recent commands.
//   - Two nodes, the keepers, also publish the whole table, for nodes that missed some commands. The keepers are the
//     live nodes whose names sort first.
//   - Another node may hold entries that are not published in either way, for example after a partition. That node then
//     publishes its whole table too.
var (
	recentTopic = gossip.Topic[[]entry]{Spec: gossip.RecentBans}
	tableTopic  = gossip.Topic[[]entry]{Spec: gossip.Bans}
)

const (
	keepers    = 2
	tableEvery = 10 * time.Second // minimum interval for saving and for publishing the table
	recentTime = 3 * tableEvery
	// patience is how long a node waits for a missing entry to appear in the keepers' tables before it publishes its
	// own table. The wait is needed because gossip records arrive in any order.
	patience = 5 * time.Second
)

// exchangeState is what a node has read and published.
type exchangeState struct {
	recentCache, tableCache gossip.Cache[[]entry]

	sources  []string // the live members whose records Controller.compare last examined
	compared *State   // the local state at the time of that comparison
	// lackedSince is when this node noticed that it has an entry that is missing from the gossip records. It is zero if
	// nothing is missing.
	lackedSince time.Time
	published   *State // nil while this node publishes no table
	publishedAt time.Time

	publishedRecent []entry
}

// exchange merges the entries of the other nodes, and publishes those that they may need.
func (c *Controller) exchange() {
	if c.opts.Cluster == nil {
		c.merge(nil)
		return
	}
	recent, tables := recentTopic.ReadCached(c.opts.Cluster, &c.recentCache), tableTopic.ReadCached(c.opts.Cluster, &c.tableCache)
	var received []entry
	for _, m := range slices.Concat(recent, tables) {
		if m.Changed {
			received, c.compared = append(received, m.Value...), nil
		}
	}
	c.merge(received)
	s := c.State()
	err := c.publishRecent()
	if len(s.entries) > 0 || c.published != nil {
		keepers := c.keepers()
		tables = slices.DeleteFunc(tables, func(m gossip.Message[[]entry]) bool { return !slices.Contains(keepers, m.Member) })
		c.compare(s, slices.Concat(recent, tables))
		err = errors.Join(err, c.publishTable(s, slices.Contains(keepers, c.opts.Node)))
	}
	if err != nil {
		c.opts.Log.Error("send the bans to the other nodes", "err", err)
	}
}

func (c *Controller) publishRecent() error {
	entries := c.recentCommands()
	if slices.Equal(entries, c.publishedRecent) {
		return nil
	}
	c.publishedRecent = entries
	if entries == nil {
		return recentTopic.Withdraw(c.opts.Cluster)
	}
	return recentTopic.Publish(c.opts.Cluster, entries)
}

// recentCommands returns the entries that this process has created within recentTime.
func (c *Controller) recentCommands() (all []entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	maps.DeleteFunc(c.recent, func(k key, at time.Time) bool { return now.Sub(at) >= recentTime || c.table[k].Kept == 0 })
	for _, k := range slices.SortedFunc(maps.Keys(c.recent), compareKeys) {
		all = append(all, c.table[k])
	}
	return all
}

func (c *Controller) keepers() []string {
	names := []string{c.opts.Node}
	for _, p := range c.opts.Cluster.Roster() {
		if !p.Self && p.State == api.PeerAlive {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names[:min(len(names), keepers)]
}

// compare checks whether the records of live nodes cover every entry in s, and updates lackedSince.
func (c *Controller) compare(s *State, values []gossip.Message[[]entry]) {
	values = slices.DeleteFunc(values, func(m gossip.Message[[]entry]) bool { return !m.Alive })
	var sources []string
	for _, m := range values {
		sources = append(sources, m.Member)
	}
	if s == c.compared && slices.Equal(sources, c.sources) {
		return
	}
	c.compared, c.sources = s, sources
	offered := table{}
	for _, m := range values {
		offered.merge(m.Value, 0)
	}
	if !slices.ContainsFunc(s.entries, func(e entry) bool { return !offered.has(e) }) {
		c.lackedSince = time.Time{}
	} else if c.lackedSince.IsZero() {
		c.lackedSince = c.opts.Now()
	}
}

func (c *Controller) publishTable(s *State, isKeeper bool) error {
	now := c.opts.Now()
	lacked := !c.lackedSince.IsZero() && (c.published != nil || now.Sub(c.lackedSince) >= patience)
	switch {
	case len(s.entries) == 0 || !isKeeper && !lacked:
		c.published = nil
		return tableTopic.Withdraw(c.opts.Cluster)
	case c.published == s || c.published != nil && now.Sub(c.publishedAt) < tableEvery:
		return nil
	}
	c.published, c.publishedAt = s, now
	return tableTopic.Publish(c.opts.Cluster, s.entries)
}
