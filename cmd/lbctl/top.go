package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/top"
	"github.com/cirque-lb/lb/internal/admin"
)

func (c *ctl) top() *cobra.Command {
	cmd := &cobra.Command{
		Use: "top", Short: "Show live rates of requests, errors, latencies and packets", Args: cobra.NoArgs,
		Long: `Show requests, latency percentiles, connections and errors per listener and
backend, and packets per XDP verdict, on a screen that updates itself.

Keys:

    s, S           sort by the next or previous column
    r              reverse the order
    arrows, j, k   select a backend
    d, u           drain or undrain the selected backend
    /              show only names that contain a text
    m              cover the last minutes, as with --minutes
    p              pause
    q              quit

Without a terminal, or with --count, the command prints plain text. With -o json
it prints the daemon's counters, one object per line.`,
	}
	cmd.AddCommand(c.topRoutes(), c.topHosts(), c.topClients())
	return c.showingTraffic(cmd, top.Viewer{})
}

func (c *ctl) topRoutes() *cobra.Command {
	cmd := &cobra.Command{
		Use: "routes", Short: "Show live rates and latencies of routes, the slowest first", Args: cobra.NoArgs,
		Long: `Show the screen of lbctl top with routes in place of backends, sorted by P99. A route
appears after its first request. The keys are those of lbctl top, except d and u.`,
	}
	return c.showingTraffic(cmd, top.Viewer{Routes: true})
}

func (c *ctl) topHosts() *cobra.Command {
	cmd := &cobra.Command{
		Use: "hosts", Short: "Show live rates and latencies of hosts, the busiest first", Args: cobra.NoArgs,
		Long: `Show the screen of lbctl top with the hosts that routes name in place of backends. The
keys are those of lbctl top, except d and u.`,
	}
	return c.showingTraffic(cmd, top.Viewer{Hosts: true})
}

// showingTraffic sets up cmd to run v.
func (c *ctl) showingTraffic(cmd *cobra.Command, v top.Viewer) *cobra.Command {
	var count int
	cmd.Flags().DurationVar(&v.Every, "every", time.Second, "update interval, at least 50ms")
	cmd.Flags().BoolVar(&v.Minutes, "minutes", false, "rank by up to the last 5 minutes, which suits quiet sites")
	cmd.Flags().IntVarP(&count, "count", "n", 0, "number of updates to print as plain text")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if v.Every < 50*time.Millisecond {
			return usage{fmt.Errorf("--every %s: must be at least 50ms", v.Every)}
		}
		v.Client, v.Timeout, v.Width = topClient{c.client(), c.quietView()}, requestTimeout, widthOf(c.out)
		if count > 0 || c.format != "table" || !c.terminal(c.out) || !c.terminal(c.in) {
			return untilInterrupted(cmd, v.Print(cmd.Context(), c.out, count, c.format == "json"))
		}
		return v.Run(cmd.Context(), fileOf(c.in), fileOf(c.out))
	}
	return c.coverCluster(cmd)
}

// topClient is the admin client for `lbctl top`. It reads traffic counters through `view`, which honours --node.
// A drain or an undrain applies to all nodes, so it is sent through the embedded Client.
type topClient struct {
	*admin.Client
	view *admin.Client
}

func (c topClient) Traffic(ctx context.Context) (admin.Traffic, error) { return c.view.Traffic(ctx) }

func (c topClient) LastMinutes(ctx context.Context) (admin.LastMinutes, error) {
	return c.view.LastMinutes(ctx)
}
