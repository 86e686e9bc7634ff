package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) backend() *cobra.Command {
	return noun("backend", "List, change and drain backends",
		c.backendList(), c.backendAdd(), c.backendSet(), c.backendRemove(),
		c.backendDrain(), c.backendUndrain(), c.backendDisable())
}

func (c *ctl) backendList() *cobra.Command {
	var pool string
	var watch bool
	cmd := &cobra.Command{Use: "list", Short: "List backends with health, weight and traffic", Args: cobra.NoArgs}
	cmd.Flags().StringVar(&pool, "pool", "", "list only the backends of this pool")
	cmd.RegisterFlagCompletionFunc("pool", c.completePool)
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every second until interrupted")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.repeat(cmd, watch, func() error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.view().Backends(ctx)
			if err != nil {
				return err
			}
			all = ofPool(all, pool)
			return c.show(all, backendTable(all))
		})
	}
	return c.coverCluster(cmd)
}

func ofPool(all []admin.Backend, pool string) []admin.Backend {
	if pool == "" {
		return all
	}
	some := []admin.Backend{}
	for _, b := range all {
		if b.Pool == pool {
			some = append(some, b)
		}
	}
	return some
}

func backendTable(all []admin.Backend) *table {
	t := &table{
		narrow: 6, heads: []string{"BACKEND", "STATE", "WEIGHT", "ACTIVE", "REQUESTS", "FAILURES",
			"CONNECTIONS", "SINCE", "LAST CHECK", "SOURCE"},
	}
	for _, b := range all {
		id := b.ID
		if b.Name != "" {
			id += " (" + b.Name + ")"
		}
		if b.Registered {
			id += " (registered)"
		}
		t.add(b.ID, id, backendState(b), weight(b), b.Active, b.Requests, b.Failures, b.Connections, age(b.Since), b.Check, sourceOf(b))
	}
	return t
}

// sourceOf says where a backend comes from.
func sourceOf(b admin.Backend) string {
	switch {
	case b.Unused != "":
		return "registered by " + b.RegisteredBy + ", but " + b.Unused
	case b.Registered:
		return "registered by " + b.RegisteredBy
	case b.Discovered:
		return "discovery"
	case b.RegisteredBy != "":
		return "configuration; also registered by " + b.RegisteredBy
	}
	return "configuration"
}

// backendState describes the state of a backend. If only some workers have ejected the backend, the text says how many.
// It also names the nodes on which the backend has a different state.
func backendState(b admin.Backend) string {
	text := b.State
	if e := b.Ejected; e != nil && e.Workers < e.Of {
		text += fmt.Sprintf(", ejected by %d of %s", e.Workers, words.Plural(e.Of, "worker"))
	}
	for _, state := range slices.Sorted(maps.Keys(b.Elsewhere)) {
		text += "; " + state + onNode(words.SomeOf(b.Elsewhere[state]))
	}
	return text
}

// weight returns the current weight, and the configured one if it differs.
func weight(b admin.Backend) string {
	text := strconv.Itoa(b.Weight)
	if b.Weight != b.Configured {
		text += fmt.Sprintf(" (configured %d)", b.Configured)
	}
	if b.Backup {
		text += " backup"
	}
	return text
}

// whereEditsGo ends the help of the commands that change the list of backends.
const whereEditsGo = `On a single node, lbd edits the configuration file that has the pool, and applies it.
In a cluster, run lbctl config adopt once; the command then changes all nodes.

If the pool has the key "register", lbd instead changes its list of registered backends,
which no deploy undoes. That also works through the deploy socket.`

func (c *ctl) backendAdd() *cobra.Command {
	var e api.BackendEdit
	var a api.ChangeOptions
	var w int
	var backup bool
	cmd := &cobra.Command{
		Use: "add POOL/ADDRESS", Short: "Add a backend to a pool", Args: cobra.ExactArgs(1),
		ValidArgsFunction: c.completePoolPrefix,
		Long: `Add a backend to the end of its pool. If the pool has a check, the backend gets
requests once it has passed.

` + whereEditsGo,
	}
	cmd.Flags().IntVar(&w, "weight", 1, "share of the requests, 0 to 1000, relative to the pool's other backends")
	cmd.Flags().BoolVar(&backup, "backup", false, "use the backend only if no other is up")
	confirmFlags(cmd, &a)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		e.Action, e.Weight, e.Backup = "add", &w, &backup
		return c.edit(cmd, e, args[0], a)
	}
	return cmd
}

func (c *ctl) backendSet() *cobra.Command {
	var e api.BackendEdit
	var a api.ChangeOptions
	var w int
	var backup bool
	var override, node string
	cmd := &cobra.Command{
		Use: "set POOL/ADDRESS", Short: "Change a backend's weight or role", Args: cobra.ExactArgs(1), ValidArgsFunction: c.completeBackend,
		Long: `Change a backend's weight (--weight) or make it a backup (--backup). Both flags edit
the configuration.

To change the weight on all nodes without editing the configuration, use
--override-weight N. To return to the configured weight, use --override-weight none.

` + whereEditsGo,
	}
	cmd.Flags().IntVar(&w, "weight", 1, "share of the requests, 0 to 1000, relative to the pool's other backends")
	cmd.Flags().BoolVar(&backup, "backup", false, "use the backend only if no other is up")
	cmd.Flags().StringVar(&override, "override-weight", "", "weight that overrides the configured one, or none to remove the override")
	confirmFlags(cmd, &a)
	c.nodeFlag(cmd, &node, "limit --override-weight to the node with this `name`")
	cmd.MarkFlagsOneRequired("weight", "backup", "override-weight")
	for _, other := range []string{"weight", "backup", "dry-run", "confirm", "reason"} {
		cmd.MarkFlagsMutuallyExclusive(other, "override-weight")
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if override != "" {
			return c.overrideWeight(cmd, args[0], override, node, a)
		}
		if node != "" {
			return usage{errors.New("--node needs --override-weight: the configuration is the same on all nodes")}
		}
		e.Action = "set"
		if cmd.Flags().Changed("weight") {
			e.Weight = &w
		}
		if cmd.Flags().Changed("backup") {
			e.Backup = &backup
		}
		return c.edit(cmd, e, args[0], a)
	}
	return cmd
}

func (c *ctl) overrideWeight(cmd *cobra.Command, id, text, node string, a api.ChangeOptions) error {
	backend, err := backendID(id)
	if err != nil {
		return err
	}
	o := api.BackendOverride{ID: backend, ClearWeight: text == "none", Node: node}
	if !o.ClearWeight {
		w, err := strconv.Atoi(text)
		if err != nil {
			return usage{fmt.Errorf("--override-weight %s: expected a number or none", text)}
		}
		o.Weight = &w
	}
	ctx, cancel := withTimeout(cmd)
	defer cancel()
	if err := c.override(ctx, o, a); err != nil {
		return err
	}
	text = "the weight " + text
	if o.ClearWeight {
		text = "its configured weight"
	}
	return c.printResult(o, id, "%s now has %s%s", id, text, onNode(node))
}

func (c *ctl) backendRemove() *cobra.Command {
	var a api.ChangeOptions
	var wait bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "remove POOL/ADDRESS", Short: "Remove a backend from its pool", Args: cobra.ExactArgs(1),
		ValidArgsFunction: c.completeBackend,
		Long: `Remove a backend from its pool. It gets nothing new, and "lbctl backend list"
shows it as removed until its requests have ended.

With --wait, the backend is drained first, so you can stop it as soon as the command
has succeeded.

` + whereEditsGo,
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "drain the backend first, and wait until it is empty; exit with code 4 after --timeout")
	cmd.Flags().DurationVar(&limit, "timeout", drainWait, "timeout for --wait")
	confirmFlags(cmd, &a)
	cmd.MarkFlagsMutuallyExclusive("wait", "confirm") // a revert would bring the backend back drained
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		drains := wait && !a.DryRun
		if drains {
			if err := c.drainForRemoval(cmd, args[0], a, limit); err != nil {
				return err
			}
		}
		err := c.edit(cmd, api.BackendEdit{Action: "remove"}, args[0], a)
		if err != nil && drains {
			fmt.Fprintf(c.errs, "warning: %s stays drained; `lbctl backend undrain %[1]s` puts it back into service\n", args[0])
		}
		return err
	}
	return cmd
}

// drainForRemoval drains a backend and waits until it is empty. It first tries the removal as a dry run, so that it does
// not drain a backend that cannot be removed.
func (c *ctl) drainForRemoval(cmd *cobra.Command, name string, a api.ChangeOptions, limit time.Duration) error {
	id, err := backendID(name)
	if err != nil {
		return err
	}
	ctx, cancel := withTimeout(cmd)
	defer cancel()
	a.DryRun = true
	if _, err := c.client().EditBackend(ctx, api.BackendEdit{Action: "remove", ID: id}, a); err != nil {
		return err
	}
	d := c.drainableBackend(new(""))
	_, _, err = d.send(ctx, name, true, api.ChangeOptions{Force: a.Force})
	if err != nil && !isLate(err) {
		return err
	}
	if err := c.awaitDrained(cmd, d, id.String(), err == nil, limit); err != nil {
		return err
	}
	fmt.Fprintln(c.errs, name, d.outcome())
	return nil
}

func (c *ctl) edit(cmd *cobra.Command, e api.BackendEdit, id string, a api.ChangeOptions) error {
	var err error
	e.ID, err = backendID(id)
	if err != nil {
		return err
	}
	return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		return api.EditBackend(ctx, e, a)
	})
}

// backendID parses a POOL/ADDRESS argument, such as app/10.0.1.1:8080.
func backendID(text string) (id terms.BackendID, err error) {
	if err := id.UnmarshalText([]byte(text)); err != nil || id.Pool == "" || id.Address == "" {
		return id, usage{fmt.Errorf("%q: expected POOL/ADDRESS, such as app/10.0.1.1:8080", text)}
	}
	if !strings.ContainsAny(id.Address, "/[") { // lbd stores host names in lower case
		id.Address = strings.ToLower(id.Address)
	}
	return id, nil
}
