package cluster

import (
	"github.com/cirque-lb/lb/internal/stats"
)

// Samples returns the counters as metrics.
func (c *Cluster) Samples() []stats.Sample {
	n := c.Counters()
	rejected := func(reason string, v uint64) stats.Sample {
		return stats.Sample{Name: "lbd_cluster_gossip_rejected_total", Labels: []string{"reason", reason}, Value: float64(v)}
	}
	count := func(name stats.Metric, v uint64) stats.Sample {
		return stats.Sample{Name: "lbd_cluster_" + name + "_total", Value: float64(v)}
	}
	return []stats.Sample{
		rejected("wrong_key", n.WrongKey), rejected("wrong_name", n.WrongName),
		rejected("malformed", n.Malformed), rejected("conflict", n.Conflicts),
		rejected("forged", n.Forged), rejected("oversized", n.Oversized),
		count("gossip_repeated", n.Replayed), count("gossip_unknown", n.Unknown),
		count("epochs_created", n.Created), count("epochs_received", n.Learnt), count("epochs_removed", n.Forgotten),
		count("seed_dials", n.Dials), count("seed_dials_failed", n.DialsFailed), count("dropped", n.Dropped),
	}
}
