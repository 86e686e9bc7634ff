package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) ban() *cobra.Command {
	return noun("ban", "Ban clients from all nodes for some time", c.banAdd(), c.banList(), c.banRemove())
}

func (c *ctl) banAdd() *cobra.Command {
	var b api.BanCommand
	cmd := &cobra.Command{Use: "add NETWORK", Short: "Ban an address or a network on all nodes", Args: cobra.ExactArgs(1),
		Long: `Ban an address or a network from all listeners and services of all nodes, and close
its connections. The ban needs no quorum, and survives restarts. Banning the same
network again replaces the duration and the reason.

When the command succeeds, every node enforces the ban. If a node is unreachable or
fails, the command names it and exits with code 8. The other nodes enforce the ban.

A ban must not cover a node, a backend or a trusted proxy, and must not lie within
protect.allow. If you ban a larger network that contains an entry of protect.allow,
the addresses of that entry can still connect.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			b.Network = args[0]
			return c.sendBan(cmd, b)
		}}
	cmd.Flags().StringVar(&b.For, "for", "1h", "`duration` of the ban, at most 720h")
	cmd.Flags().StringVar(&b.Reason, "reason", "", "`text` that ban list and explain show as the reason")
	return cmd
}

func (c *ctl) banRemove() *cobra.Command {
	return &cobra.Command{Use: "remove NETWORK", Short: "Lift the ban on an address or a network on all nodes", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.sendBan(cmd, api.BanCommand{Network: args[0], Remove: true})
		}}
}

// sendBan sends a ban command and prints the result. If some nodes have not applied the change, it lists them and
// returns a degraded{} error.
func (c *ctl) sendBan(cmd *cobra.Command, b api.BanCommand) error {
	if _, _, err := b.Parse(); err != nil {
		return usage{err}
	}
	ctx, cancel := withTimeout(cmd)
	defer cancel()
	r, err := c.client().Ban(ctx, b)
	if err != nil {
		return err
	}
	lacking := slices.DeleteFunc(slices.Clone(r.Nodes), func(n api.NodeResult) bool { return n.State == api.BanDone })
	nodes := words.Plural(len(r.Nodes), "node")
	if len(lacking) > 0 {
		nodes = fmt.Sprintf("%d of %s", len(r.Nodes)-len(lacking), nodes)
	}
	text := fmt.Sprintf("banned %s for %s on %s", r.Network, b.For, nodes)
	if b.Remove {
		text = fmt.Sprintf("removed the ban of %s on %s", r.Network, nodes)
	}
	if len(r.Except) > 0 {
		var except []string
		for _, p := range r.Except {
			except = append(except, p.String())
		}
		text += "\nnote: protect.allow still permits " + words.SomeOf(except)
	}
	for _, note := range r.Notes {
		text += "\nnote: " + cell(note)
	}
	for _, n := range lacking {
		text += fmt.Sprintf("\nnode %s  %s  %s", n.Node, n.State, cell(n.Detail))
	}
	if err := c.printResult(r, r.Network.String(), "%s", text); err != nil || len(lacking) == 0 {
		return err
	}
	return degraded{}
}

func (c *ctl) banList() *cobra.Command {
	return &cobra.Command{Use: "list [NETWORK]", Short: "List the bans, or those that overlap an address or a network",
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			keep := func(api.Ban) bool { return true }
			if len(args) > 0 {
				network, err := api.ParseNetwork(args[0])
				if err != nil {
					return usage{err}
				}
				keep = func(b api.Ban) bool { return b.Network.Overlaps(network) }
			}
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.client().Bans(ctx)
			if err != nil {
				return err
			}
			all = slices.DeleteFunc(all, func(b api.Ban) bool { return !keep(b) })
			t := &table{heads: []string{"NETWORK", "LEFT", "REASON", "BY", "UNTIL"}, narrow: 4}
			for _, b := range all {
				t.add(b.Network.String(), b.Network, max(0, b.Until.Sub(now())).Round(time.Second),
					b.Reason, b.By, b.Until.Format(time.RFC3339))
			}
			return c.show(all, withColumn(t, 2, "INACTIVE", all, func(b api.Ban) string { return b.Inactive }))
		}}
}
