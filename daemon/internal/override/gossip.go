package override

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
)

var tableTopic = gossip.Topic[table]{Spec: gossip.Overrides}

// publishers is how many nodes publish each table. Suppose that there were only one, and that it was reinstalled. It
// would need the table back, but it cannot read its own old gossip record. Its peers would still see that record, and
// so would find no reason to publish the table themselves.
const publishers = 2

// exchange merges the tables of the other nodes, ends the overrides of removed backends, and publishes the result.
func (c *Controller) exchange() {
	c.exchanging.Lock()
	defer c.exchanging.Unlock()
	fresh := c.receive()
	var peers []peer
	collects := c.State().replica.hasEnding()
	if collects {
		peers = c.peers()
	}
	if len(fresh) > 0 || collects {
		c.report(c.update(c.opts.Now(), func(r *replica) {
			for _, t := range fresh {
				r.Table = r.Table.merge(t)
			}
			if collects {
				r.collect(*c.reported.Load(), peers)
			}
			// Reading c.known is safe here, because c.update holds c.mu while it calls this function.
			if collects && c.known.Config != nil {
				r.retain(peers, c.shared)
			}
		}))
	}
	if c.opts.Cluster == nil {
		return
	}
	if err := c.publishTable(c.State().replica.Table); err != nil {
		c.opts.Log.Error("send the overrides of backends to the other nodes", "err", err)
	}
}

// receive updates c.tables, and returns the tables that are new or changed. It ignores the tables of dead nodes, which
// stay in gossip for a long time. Such an old table may contain an override that has since been cancelled. This node
// does not remember cancellations for ever (see maxWriters), so a merge could bring the override back.
func (c *Controller) receive() (fresh []table) {
	if c.opts.Cluster == nil {
		return nil
	}
	old := c.tables
	c.tables = map[string]table{}
	for _, m := range tableTopic.ReadCached(c.opts.Cluster, &c.decoded) {
		if !m.Alive || m.Member == c.opts.Node {
			continue
		}
		if _, merged := old[m.Member]; m.Changed || !merged {
			if !m.Value.isValid() {
				continue
			}
			fresh = append(fresh, m.Value)
		}
		c.tables[m.Member] = m.Value
	}
	return fresh
}

// publishTable publishes the table unless enough other live nodes already publish an equal table. A change therefore
// costs only a few large records, instead of a record per node. If there are too many publishers, the nodes with the
// lowest names keep publishing.
func (c *Controller) publishTable(t table) error {
	publishes, others := c.published != nil && c.published.equal(t), 0
	for name, o := range c.tables {
		if (!publishes || name < c.opts.Node) && o.equal(t) {
			others++
		}
	}
	needed := len(t.Writers) > 0 && others < publishers
	if needed && publishes || !needed && c.published == nil {
		return nil
	}
	if !needed {
		c.published = nil
		return tableTopic.Withdraw(c.opts.Cluster)
	}
	c.published = &t
	if err := tableTopic.Publish(c.opts.Cluster, t); err != nil {
		return fmt.Errorf("%w; cancel some of the %d overrides", err, len(t.Marks))
	}
	return nil
}

// isValid reports whether a peer's table satisfies the invariants that merge relies on.
func (t table) isValid() bool {
	invalid := func(m mark) bool {
		return m.Number == 0 || !t.received(m.dot) || m.Weight < 0 || m.Weight > api.MaxWeight
	}
	return !slices.ContainsFunc(t.Marks, invalid) && slices.IsSortedFunc(t.Marks, byDot) && t.clock() < 1<<62
}
