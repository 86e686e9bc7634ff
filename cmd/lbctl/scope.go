package main

import (
	"cmp"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/words"
)

// coverCluster adds the flag --node to a command that shows all nodes by default. The command must get its client from
// ctl.view.
func (c *ctl) coverCluster(cmd *cobra.Command) *cobra.Command {
	c.nodeFlag(cmd, &c.onlyNode, "show only the node with this `name`, instead of the whole cluster")
	return cmd
}

// view returns the client for a command set up by coverCluster. The client warns about nodes that do not respond.
func (c *ctl) view() *admin.Client {
	return c.client().On(c.viewed(), func(nodes []string) {
		c.printError("warning: the result lacks these nodes, which did not respond: %s", words.SomeOf(nodes))
	})
}

// quietView is like view, but prints no warning. It is for commands whose own output names the missing nodes.
func (c *ctl) quietView() *admin.Client { return c.client().On(c.viewed(), nil) }

func (c *ctl) viewed() string { return cmp.Or(c.onlyNode, admin.AllNodes) }
