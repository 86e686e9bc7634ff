package main

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

func (c *ctl) listener() *cobra.Command {
	return noun("listener", "List and drain listeners",
		list(c, "List listeners with their traffic", func(s admin.Status) (any, *table) { return s.Listeners, listenerTable(s.Listeners) }),
		c.drain(c.listenerDrains()), c.undrain(c.listenerDrains()))
}

func (c *ctl) listenerDrains() drainable {
	var cuts stats.Cuts
	var node string
	return drainable{
		noun: "listener", arg: "NAME", complete: c.completeListener,
		drain: "Stop new connections to a listener and close it when it is empty",
		long: `Stop new connections to a listener of this node, and close it when it is empty.
The drain covers all addresses of the listener. To drain only one, append it to the
name, as in web:8080 or web:192.0.2.10:80.

In a cluster, the node withdraws the listener's VIP first, and other nodes receive
the new connections. New connections that still arrive are rejected; plain HTTP
clients get a 503. Open HTTP connections close after their next response.

At drain.timeout at the latest, the node closes the listener's sockets, so the kernel
refuses new connections. It also ends tunnels, TCP connections, and event or gRPC
streams, and --wait says how many. Other requests have drain.linger; if one is
aborted, --wait exits with code 8.

The drain survives restarts. lbctl listener undrain opens the sockets again, or
reports why that is not possible.`,
		undrain: "Accept new connections on a drained listener", empty: "is closed", undrained: "accepts connections",
		send: func(ctx context.Context, name string, drain bool, a api.ChangeOptions) (any, string, error) {
			o := admin.DrainRequest{Name: name, Drain: drain}
			return o, name, c.client().DrainListener(ctx, o, a)
		},
		progress: func(ctx context.Context, name string) (string, bool, error) {
			s, err := c.client().Drains(ctx)
			node, cuts = s.Node, stats.Cuts{}
			open, isClosed := 0, true
			for _, l := range s.Listeners {
				bind, _ := netip.ParseAddrPort(l.Bind) // an invalid address matches no name
				if config.NamesListener(name, l.Name, bind) {
					open, isClosed, cuts = open+int(l.Connections), isClosed && l.Drain == "closed", cuts.Plus(l.DrainCuts)
				}
			}
			return openConnections(open), isClosed, err
		},
		cuts: func() stats.Cuts { return cuts },
		remaining: func(name string) (string, stats.ConnectionSelector, string) {
			return node, stats.ConnectionSelector{Listener: name}, "lbctl connection close --node " + node + " --listener " + name
		},
	}
}

// list builds a "list" subcommand, such as `lbctl listener list`. The subcommand fetches lbd's status, and calls the
// function `part` to select what to print.
func list(c *ctl, short string, part func(admin.Status) (any, *table)) *cobra.Command {
	return c.coverCluster(&cobra.Command{Use: "list", Short: short, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			s, err := c.view().Status(ctx)
			if err != nil {
				return err
			}
			v, t := part(s)
			return c.show(v, t)
		}})
}

func listenerTable(all []admin.Listener) *table {
	t := &table{narrow: 6, heads: []string{"LISTENER", "BIND", "PROTOCOL", "CONNECTIONS", "REQUESTS", "CONGESTION", "SCOPE", "SLOTS"}}
	for _, l := range all {
		name := l.Name
		if l.Drain != "" {
			name += " (" + l.Drain + ")"
		}
		t.add(l.Name, name, l.Bind, l.Protocol, l.Connections, l.Requests, l.Congestion, l.Scope, fmt.Sprintf("%d/%d", l.Live, l.Slots))
	}
	return t
}
