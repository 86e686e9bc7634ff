package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) listener() *cobra.Command {
	return noun("listener", "List and drain listeners",
		list(c, "List listeners with their traffic", func(s admin.Status) (any, *table) { return s.Listeners, listenerTable(s.Listeners) }),
		c.drain(c.listenerDrains()), c.undrain(c.listenerDrains()))
}

func (c *ctl) listenerDrains() drainable {
	return drainable{
		noun: "listener", arg: "NAME", complete: c.completeListener,
		drain: "Stop new connections to a listener and close it when it is empty",
		long: `Stop new connections to a listener of this node, and close it when it is empty.

In a cluster, the node withdraws the listener's VIP first, and other nodes receive
the new connections. New connections that still arrive are rejected; plain HTTP
clients get a 503. Open HTTP connections close after their next response. Other
connections can finish until drain.timeout. Then the node closes the listener's
sockets, and the kernel refuses new connections.

The drain survives restarts. lbctl listener undrain opens the sockets again, or
reports why that is not possible.`,
		undrain: "Accept new connections on a drained listener", empty: "is closed", undrained: "accepts connections",
		send: func(ctx context.Context, name string, drain bool, a api.ChangeOptions) (any, string, error) {
			o := admin.DrainRequest{Name: name, Drain: drain}
			return o, name, c.client().DrainListener(ctx, o, a)
		},
		progress: func(ctx context.Context, name string) (string, bool, error) {
			s, err := c.client().Status(ctx)
			for _, l := range s.Listeners {
				if l.Name == name {
					return openConnections(int(l.Connections)), l.Drain == "closed", err
				}
			}
			return openConnections(0), true, err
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
