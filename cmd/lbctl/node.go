package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) node() *cobra.Command {
	return noun("node", "List, drain and stop nodes", c.nodeList(), c.drain(c.nodeDrains()), c.undrain(c.nodeDrains()),
		c.nodeLeave(), c.nodeReady())
}

func (c *ctl) nodeReady() *cobra.Command {
	return &cobra.Command{
		Use:   "ready",
		Short: "Exit with 0 if this node is ready for traffic",
		Long: `Exit with 0 if this node is ready for traffic, as /readyz reports it. This is the
health check of the container image.

Unlike lbctl status, this command still succeeds when a backend is down, because
restarting lbd would not repair the backend.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			return c.client().Ready(ctx)
		},
	}
}

func (c *ctl) nodeList() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{Use: "list", Short: "List the nodes of the cluster", Args: cobra.NoArgs,
		Long: `List the nodes of the cluster. SHARE is the fraction of new VIP connections that a node
gets. It depends on node.weight, which defaults to the number of worker threads. SYNC
says whether the node has the same configuration and forwarding table as this one.
VERSION is "-" if the node's lbd is too old to report it.`}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every second until interrupted")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.repeat(cmd, watch, func() error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			s, err := c.view().Status(ctx)
			if err != nil {
				return err
			}
			t := nodeTable(s.Nodes)
			t.narrow++ // with VERSION, which the status omits
			return c.show(s.Nodes, t)
		})
	}
	return c.coverCluster(cmd)
}

func nodeTable(all []admin.Node) *table {
	t := &table{
		narrow: 5, heads: []string{"NODE", "STATE", "SHARE", "CONNECTIONS", "SYNC", "VERSION", "ADDRESS", "VIEW",
			"GENERATION", "SHARED CONFIG", "SINCE", "WEIGHT"},
	}
	for _, n := range all {
		name := n.Name
		if n.Self {
			name += " (this)"
		}
		connections := any("-")
		if n.Connections != nil {
			connections = *n.Connections
		}
		t.add(n.Name, name, n.State, fmt.Sprintf("%.0f%%", 100*n.Share(all)), connections, n.Agreement(), orDash(n.Version), n.Address,
			fmt.Sprintf("%04x", n.View), orDash(n.Generation), orDash(n.SharedGeneration), age(n.Since), n.Weight)
	}
	return t
}

func orDash(s string) string { return cmp.Or(s, "-") }

func (c *ctl) nodeDrains() drainable {
	var cuts stats.Cuts
	return drainable{
		noun: "node", arg: "[NAME]", complete: c.completeNode,
		drain: "Stop new connections to a node; open ones can finish",
		long: `Stop new connections to a node. Open HTTP connections close after their next
response. Without NAME, the command drains the node that lbctl connects to.

Tunnels, TCP connections, NAT flows, and event or gRPC streams have drain.timeout to
end, and --wait says how many were closed. Other requests have drain.linger; if one is
aborted, --wait exits with code 8.`,
		undrain: "Cancel a drain", empty: "is empty", undrained: "accepts new connections",
		send: func(ctx context.Context, name string, drain bool, a api.ChangeOptions) (any, string, error) {
			s, err := c.client().Status(ctx)
			if err != nil {
				return nil, "", err
			}
			o := admin.DrainRequest{Name: cmp.Or(name, s.Node), Drain: drain}
			if drain && s.OnlyServing() == o.Name {
				c.printError("warning: %s is the last serving node, so no other node takes over its traffic", o.Name)
			}
			return o, o.Name, c.client().On(name, nil).DrainNode(ctx, o, a)
		},
		progress: func(ctx context.Context, name string) (string, bool, error) {
			s, err := c.client().On(name, nil).Drains(ctx)
			cuts = s.DrainCuts
			return openConnections(s.Connections), s.State == "empty", err
		},
		cuts: func() stats.Cuts { return cuts },
		remaining: func(name string) (string, stats.ConnectionSelector, string) {
			return name, stats.ConnectionSelector{}, "lbctl connection close --node " + name + " --age 1s"
		},
	}
}

func openConnections(n int) string { return words.Plural(n, "connection") + " open" }

func (c *ctl) nodeLeave() *cobra.Command {
	var a api.ChangeOptions
	var o admin.LeaveRequest
	var wait bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "leave [NAME]", Short: "Drain a node, remove it from the cluster and stop its lbd", Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: c.completeNode,
		Long: `Drain this node, announce to the other nodes that it leaves, and stop lbd and its
workers, like SIGTERM. The other nodes take over at once instead of after a timeout.
The node rejoins the cluster when lbd starts again.

Requests that outlast drain.timeout are aborted, and only the log says so. To let them
finish, run lbctl node drain --wait first.

With --dead NAME, the other nodes treat an unreachable node as having left, so that
drains and purges no longer report it. Use it only if that node serves no traffic.`,
	}
	cmd.Flags().BoolVar(&o.Dead, "dead", false, "remove the unreachable node NAME, and keep this one running")
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until lbd has exited; exit with code 4 after --timeout")
	cmd.Flags().DurationVar(&limit, "timeout", 2*time.Minute, "timeout for --wait")
	ifMatchFlag(cmd, &a)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			o.Name = args[0]
		} else if o.Dead {
			return usage{errors.New("--dead needs the name of the unreachable node")}
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		s, err := c.client().Status(ctx)
		if err != nil {
			return err
		}
		if err := c.client().Leave(ctx, o, a); err != nil {
			return err
		}
		if o.Dead {
			return c.printResult(o, o.Name, "%s has left", o.Name)
		}
		o.Name = s.Node
		if !wait {
			return c.printResult(o, o.Name, "%s is leaving: it drains, then lbd exits", o.Name)
		}
		if err := c.awaitExit(cmd, o.Name, limit); err != nil {
			return err
		}
		return c.printResult(o, o.Name, "%s has left", o.Name)
	}
	return cmd
}

// awaitExit waits until lbd no longer serves its admin socket.
func (c *ctl) awaitExit(cmd *cobra.Command, name string, limit time.Duration) error {
	return c.wait(cmd, limit, func() (string, bool, error) {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		s, err := c.client().Drains(ctx)
		if gone := (*admin.Unreachable)(nil); errors.As(err, &gone) {
			return "", true, nil
		}
		return name + ": " + openConnections(s.Connections), false, err
	})
}
