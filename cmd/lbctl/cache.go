package main

import (
	"fmt"
	"io"
	"math"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) cache() *cobra.Command {
	cmd := noun("cache", "Show the memory and the hit ratio of the HTTP cache", c.cacheShow(), c.cacheWhy(), c.cachePurge(), c.cacheWarm())
	cmd.Long = `Show the memory of this node's HTTP cache, the results of requests by listener and
pool, and the reasons why responses are not stored.

RATIO is the share of requests that needed no backend request of their own. These
have the result hit, stale or joined. "joined" means that the request waited for a
response that was already being fetched. The counters survive restarts of workers.`
	unknown := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		return unknown(cmd, args)
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		s, err := c.view().Cache(ctx)
		if err != nil {
			return err
		}
		if c.format != "table" && c.format != "wide" {
			return c.show(s, cacheTable(s.Traffic))
		}
		return writeCache(c.out, s, c.format == "wide")
	}
	return c.coverCluster(cmd)
}

func writeCache(w io.Writer, s admin.Cache, wide bool) error {
	if s.Memory == 0 {
		_, err := fmt.Fprintln(w, "No route uses the cache filter.")
		return err
	}
	fmt.Fprintf(w, "memory %s of %s  %s  evicted %d (%s)\n",
		size(s.Used), size(s.Memory), words.Plural(int(s.Objects), "response"), s.EvictedObjects, size(s.EvictedBytes))
	if err := cacheTable(s.Traffic).writeTitled(w, "REQUESTS", wide); err != nil {
		return err
	}
	reasons := &table{heads: []string{"REASON", "REQUESTS"}}
	for _, r := range s.Reasons {
		reasons.add(r.Reason, r.Reason, whole(r.Requests))
	}
	return reasons.writeTitled(w, "NOT STORED", wide)
}

// cacheResults lists the possible outcomes of a cache lookup, in the order of the table's columns.
var cacheResults = []string{"hit", "stale", "joined", "refreshed", "miss", "pass"}

func cacheTable(all []admin.CacheTraffic) *table {
	t := &table{
		narrow: 9, heads: []string{"LISTENER", "POOL", "RATIO", "HIT", "STALE", "JOINED", "REFRESHED",
			"MISS", "PASS", "BYTES", "BYTE RATIO"},
	}
	for _, one := range all {
		cells, bytes := []any{one.Listener, one.Pool, percent(one.HitRatio)}, 0.0
		for _, result := range cacheResults {
			cells = append(cells, whole(one.Requests[result]))
			bytes += one.Bytes[result]
		}
		t.add(one.Listener+"/"+one.Pool, append(cells, size(int64(bytes)), percent(one.ByteRatio))...)
	}
	return t
}

func percent(share float64) string { return fmt.Sprintf("%.1f%%", 100*share) }

// size formats a number of bytes with at most one decimal.
func size(n int64) string {
	for _, unit := range []struct {
		name  string
		bytes int64
	}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}} {
		if n >= unit.bytes {
			return strconv.FormatFloat(math.Round(10*float64(n)/float64(unit.bytes))/10, 'f', -1, 64) + " " + unit.name
		}
	}
	return fmt.Sprint(n, " B")
}

func (c *ctl) cachePurge() *cobra.Command {
	var p api.CachePurge
	cmd := &cobra.Command{Use: "purge --tag TAG | --url URL | --prefix URL | --host HOST | --all",
		Short: "Remove stored responses from the caches of all nodes", Args: cobra.NoArgs,
		Long: `Remove stored responses from the HTTP caches of all nodes in the cluster.

The command prints a result for each node. "done" means that the node has stopped
serving the purged responses, including any that it was still fetching.

The command waits 5 s for the other nodes. If a node is unreachable, fails or times
out, the exit code is 8. That node removes the responses when it is back.

To purge a group of related responses, use --tag. A backend tags a response with the
header Surrogate-Key, Cache-Tag, xkey or Cache-Groups. For example, --tag news
removes the responses that had "Cache-Tag: news".

"lbctl node leave --dead NAME" removes a node that will not return.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := p.Scope(); err != nil {
				return usage{err}
			}
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			done, err := c.client().PurgeCache(ctx, p)
			if err != nil {
				return err
			}
			return c.showPurged(done)
		}}
	f := cmd.Flags()
	f.StringVar(&p.Tag, "tag", "", "remove responses with this tag")
	f.StringVar(&p.URL, "url", "", "remove all responses for this URL")
	f.StringVar(&p.Prefix, "prefix", "", "remove responses whose URL begins with this prefix")
	f.StringVar(&p.Host, "host", "", "remove responses for this host")
	f.BoolVar(&p.All, "all", false, "remove all responses")
	f.BoolVar(&p.Soft, "soft", false, "mark the responses stale instead of removing them, so stale.revalidate and stale.error still apply")
	f.BoolVar(&p.Local, "local", false, "remove responses on this node only")
	return cmd
}

// showPurged prints the result of each node. It returns an error of type degraded if any node has not completed the
// purge.
func (c *ctl) showPurged(done api.CachePurged) error {
	scope, _ := done.Scope()
	missing := 0
	for _, n := range done.Nodes {
		if n.State != api.PurgeDone {
			missing++
		}
	}
	text := "removed from the cache"
	if missing > 0 {
		text = fmt.Sprintf("removed on %d of %s", len(done.Nodes)-missing, words.Plural(len(done.Nodes), "node"))
	}
	if err := c.printResult(done, scope, "%s: %s", text, cell(scope)); err != nil {
		return err
	}
	if c.format == "table" || c.format == "wide" {
		for _, n := range done.Nodes {
			fmt.Fprintf(c.out, "node %s  %s  %s\n", n.Node, n.State, cell(n.Detail))
		}
	}
	if missing > 0 {
		return degraded{}
	}
	return nil
}
