package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/stats"
)

func (c *ctl) topClients() *cobra.Command {
	var by string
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
than those shown.`,
	}
	cmd.Flags().StringVar(&by, "by", "requests", "sort by requests, errors or bytes")
	cmd.Flags().IntVar(&limit, "limit", 10, fmt.Sprint("rows in each table, at most ", stats.TopClients))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if stats.ClientOrders[by] == nil {
			return usage{fmt.Errorf("--by %s: use requests, errors or bytes", by)}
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
		all = stats.Clients{Addresses: stats.RankClients(all.Addresses, by, limit), Networks: stats.RankClients(all.Networks, by, limit)}
		if err := c.show(all, clientTable("ADDRESS", all.Addresses)); err != nil || c.format != "table" && c.format != "wide" {
			return err
		}
		fmt.Fprintln(c.out)
		return clientTable("NETWORK", all.Networks).write(c.out, false)
	}
	return c.coverCluster(cmd)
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
