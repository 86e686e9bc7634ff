package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/stats"
)

func (c *ctl) topClients() *cobra.Command {
	var by, group string
	var limit int
	cmd := &cobra.Command{
		Use: "clients", Short: "Show the busiest client addresses and networks in the last few minutes", Args: cobra.NoArgs,
		Long: `Show the clients with the most requests, errors or bytes in the last two to three
minutes. The first table lists IPv4 addresses and IPv6 /64 networks. The second
groups them into IPv4 /24 and IPv6 /48 networks. Behind a trusted proxy, the client
is the address that the proxy reports.

--by errors sorts by the 4XX+5XX column. A request is counted when it ends, and a
connection to a TCP listener counts as one request. L4 services are not counted. The
workers count in fixed memory, so with many clients the true numbers can be higher
than those shown.

--group adds up the HTTP requests by their User-Agent (agent), path, network, country or
autonomous system (as), and sorts by the time that they have spent at the backends.
The last two need the geoip section. A path shows its first three segments, with *
for those that look like an ID. The numbers are estimates from a sample.`,
	}
	cmd.Flags().StringVar(&by, "by", "", "sort by requests (the default), errors or bytes; with --group also by time (its default)")
	cmd.Flags().StringVar(&group, "group", "", "add up the requests by agent, path, network, country or as")
	cmd.Flags().IntVar(&limit, "limit", 10, fmt.Sprint("rows in each table, at most ", stats.TopClients))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		order, err := clientOrder(by, group)
		if err != nil {
			return usage{err}
		}
		if limit < 1 || limit > stats.TopClients {
			return usage{fmt.Errorf("--limit %d: must be between 1 and %d", limit, stats.TopClients)}
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		all, err := c.view().Clients(ctx)
		if err != nil {
			return err
		}
		if group != "" {
			return c.showGroups(group, stats.RankGroups(all.Groups[group], order, limit), all.Total)
		}
		all = stats.Clients{
			Addresses: stats.RankClients(all.Addresses, order, limit), Networks: stats.RankClients(all.Networks, order, limit),
		}
		if err := c.show(all, clientTable("ADDRESS", all.Addresses)); err != nil || c.format != "table" && c.format != "wide" {
			return err
		}
		fmt.Fprintln(c.out)
		return clientTable("NETWORK", all.Networks).write(c.out, false)
	}
	return c.coverCluster(cmd)
}

// clientOrder checks the flags --by and --group, and returns the name of the ranking.
func clientOrder(by, group string) (string, error) {
	switch {
	case group == "" && by != "" && stats.ClientOrders[by] == nil:
		return "", fmt.Errorf("--by %s: use requests, errors or bytes", by)
	case group == "":
		return cmp.Or(by, "requests"), nil
	case !slices.Contains(stats.Groupings[:], group):
		return "", fmt.Errorf("--group %s: use agent, path, network, country or as", group)
	case by != "" && stats.GroupOrders[by] == nil:
		return "", fmt.Errorf("--by %s: use time, requests, errors or bytes", by)
	}
	return cmp.Or(by, "time"), nil
}

func (c *ctl) showGroups(group string, all []stats.GroupLoad, total stats.GroupLoad) error {
	unnamed := "(none)"
	if group == stats.ByCountry || group == stats.ByAS {
		unnamed = "(not in geoip." + group + ")"
	}
	t := &table{heads: []string{"BACKEND TIME", "SHARE", "REQUESTS", "4XX+5XX", "BYTES", strings.ToUpper(group)}}
	for _, g := range all {
		spent, name := time.Duration(g.BackendMicros)*time.Microsecond, cmp.Or(g.Name, unnamed)
		share := 100 * float64(g.BackendMicros) / float64(max(1, total.BackendMicros))
		t.add(name, fmt.Sprintf("%.1fs", spent.Seconds()), fmt.Sprintf("%.0f%%", share), g.Requests, g.Errors, size(int64(g.Bytes)), name)
	}
	none := []stats.ClientLoad{}
	return c.show(stats.Clients{Addresses: none, Networks: none, Groups: map[string][]stats.GroupLoad{group: all}, Total: total}, t)
}

func clientTable(head string, all []stats.ClientLoad) *table {
	t := &table{heads: []string{head, "REQUESTS", "4XX+5XX", "BYTES"}}
	for _, l := range all {
		name := l.Network.String()
		if l.Network.IsSingleIP() {
			name = l.Network.Addr().String()
		}
		t.add(name, name, l.Requests, l.Errors, size(int64(l.Bytes)))
	}
	return t
}
