package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

func (c *ctl) listener() *cobra.Command {
	return noun("listener", "List, drain and inspect listeners",
		list(c, "List listeners with their traffic", func(s admin.Status) (any, *table) { return s.Listeners, listenerTable(s.Listeners) }),
		c.drain(c.listenerDrains()), c.undrain(c.listenerDrains()), c.rejected())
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

func (c *ctl) rejected() *cobra.Command {
	return c.coverCluster(&cobra.Command{Use: "rejected [LISTENER]", Short: "List the last failed TLS handshakes and malformed requests, with client and cause", Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.view().Rejected(ctx)
			if err != nil {
				return err
			}
			if len(args) > 0 {
				all = slices.DeleteFunc(all, func(r stats.Rejection) bool { return r.Listener != args[0] })
			}
			return c.show(all, rejectedTable(all))
		}})
}

// maxShownHead is the number of characters of a request that a table shows.
const maxShownHead = 60

func rejectedTable(all []stats.Rejection) *table {
	t := &table{narrow: 7, heads: []string{"TIME", "LISTENER", "CLIENT", "STATUS", "REASON", "ERROR", "START", "FULL START"}}
	for _, r := range all {
		start := r.Head.String()
		if len(start) > maxShownHead {
			start = start[:maxShownHead] + "..."
		}
		if r.Cause != "" {
			t.add(r.Client.String(), stamp(r.Time), r.Listener, r.Client, "", r.Cause, r.Error, "", "")
			continue
		}
		t.add(r.Client.String(), stamp(r.Time), r.Listener, r.Client, r.Status, r.Reason, r.Error, start, r.Head)
	}
	withColumn(t, 3, "SERVER NAME", all, func(r stats.Rejection) string { return r.ServerName })
	return withColumn(t, 1, "NODE", all, func(r stats.Rejection) string { return r.Node })
}

// list returns the command "list" for one part of the status.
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
