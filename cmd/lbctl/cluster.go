package main

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/textfile"
)

// clusterKey is a generated key.
type clusterKey struct {
	Key string `json:"key"`
}

// keyChanged is the result of changing the cluster keys. It omits the key itself, which is secret.
type keyChanged struct {
	Action string `json:"action"`
}

func (c *ctl) cluster() *cobra.Command {
	key := noun("key", "Show and rotate the key that nodes authenticate each other with", c.keyList(),
		c.keyAdd(), c.keyCommand("use", "Switch to signing with another key, which every node must already have", "nodes without this key"),
		c.keyCommand("remove", "Remove a key that no node signs with", "nodes that still sign with this key"), &cobra.Command{
			Use: "new", Short: "Generate a key for cluster.key_file", Args: cobra.NoArgs,
			Long: `Generate a key for cluster.key_file and print it: 32 random bytes in hex. During a
rotation the file has two lines. The node signs with the first key and accepts both.`,
			RunE: func(*cobra.Command, []string) error {
				var k [32]byte
				rand.Read(k[:]) // it never fails
				return c.printResult(clusterKey{hex.EncodeToString(k[:])}, hex.EncodeToString(k[:]), "%x", k)
			},
		})
	return noun("cluster", "Back up and recover a cluster, and manage its keys", key, c.backup(), c.restore(), c.recoverStore())
}

func (c *ctl) recoverStore() *cobra.Command {
	return &cobra.Command{Use: "recover", Short: "Make edits possible again after most voters are lost", Args: cobra.NoArgs,
		Long: `Replace the store of the shared configuration after it has lost its quorum. This node
becomes the only voter of a new store. The other nodes join it, even if they return later.

Run it on one node, and only if the missing voters are down. If they are merely cut
off from this node and accept edits, those edits can be lost.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			done, err := c.client().RecoverStore(ctx)
			if err != nil {
				return err
			}
			return c.printResult(done, fmt.Sprint(done.Incarnation), "the store was rebuilt from %s", done.Source)
		}}
}

func (c *ctl) keyList() *cobra.Command {
	return &cobra.Command{Use: "list", Short: "List the names of each node's keys", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.client().Keys(ctx)
			if err != nil {
				return err
			}
			t := &table{heads: []string{"NODE", "SIGNS WITH", "ALSO ACCEPTS", "STATE"}, narrow: 4}
			for _, r := range all {
				signs, accepts, state := "-", "-", "unreachable"
				if len(r.Keys) > 0 {
					signs, accepts = r.Keys[0], cmp.Or(strings.Join(r.Keys[1:], " "), "-")
				}
				if r.Alive {
					state = "alive"
				}
				t.add(r.Node, r.Node, signs, accepts, state)
			}
			return c.show(all, t)
		}}
}

func (c *ctl) keyAdd() *cobra.Command {
	var file string
	cmd := &cobra.Command{Use: "add -f FILE", Short: "Add a key that the node accepts but does not sign with yet", Args: cobra.NoArgs,
		Long: `Add a key to this node's cluster.key_file, without a restart.

To rotate a key, first run "key add" with the new key on every node. Then run "key
use" on every node. Finally, run "key remove" for the old key on every node. lbctl
cluster key list shows the progress.

lbctl reads the key from a file, or from stdin with -f -, because other users of
the host can see command-line arguments.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			text, err := c.read(file)
			if err != nil {
				return err
			}
			return c.changeKey(cmd, admin.KeyChange{Action: "add", Key: strings.TrimSpace(string(textfile.Decode(text)))}, "key added")
		}}
	fromFile(cmd, &file)
	return cmd
}

func (c *ctl) keyCommand(action, short, lockedOut string) *cobra.Command {
	o := admin.KeyChange{Action: action}
	cmd := &cobra.Command{Use: action + " NAME", Short: short, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.Key = args[0]
			return c.changeKey(cmd, o, map[string]string{"use": "the node signs with this key", "remove": "key removed"}[action])
		}}
	cmd.Flags().BoolVar(&o.Force, "force", false, "proceed even if "+lockedOut+" are locked out")
	return cmd
}

func (c *ctl) changeKey(cmd *cobra.Command, o admin.KeyChange, done string) error {
	ctx, cancel := withTimeout(cmd)
	defer cancel()
	if err := c.client().ChangeKey(ctx, o, api.ChangeOptions{}); err != nil {
		return err
	}
	return c.printResult(keyChanged{o.Action}, o.Action, "%s", done)
}
