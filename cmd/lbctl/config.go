package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// maxDocument is the largest document that lbd accepts, in bytes.
const maxDocument = 16 << 20

func (c *ctl) config() *cobra.Command {
	return noun("config", "Show, change and roll back the configuration",
		c.configShow(), c.configDiff(), c.configApply(), c.configPut(), c.configConfirm(), c.configReload(),
		c.configAdopt(), c.configRelease(), c.configHistory(), c.configRollback())
}

func (c *ctl) configShow() *cobra.Command {
	return &cobra.Command{
		Use: "show [GENERATION]", Short: "Print the configuration of listeners, routes, pools and services", Args: cobra.MaximumNArgs(1),
		Long: `Print the listeners, routes, pools and services as YAML. In a cluster, this is the newest
generation in the store, the one that --if-match is compared with. Without a quorum,
lbctl prints a warning and the generation that this node runs.

The newest shared configuration ends with a comment that names its generation. Keep the
comment, so that lbctl config apply does not undo later changes.`,
		ValidArgsFunction: c.completeGeneration,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			generation := ""
			if len(args) > 0 {
				generation = args[0]
			}
			d, err := c.client().Document(ctx, generation)
			if err != nil {
				return err
			}
			if d.Stale {
				c.printError("lbctl: the store of the cluster is unreachable or behind, so generation %s may be outdated", d.Generation)
			}
			switch c.format {
			case "json":
				return writeJSON(c.out, d)
			case "name":
				_, err = fmt.Fprintln(c.out, d.Generation)
			default: // the text is YAML already
				if generation == "" {
					status, err := c.client().Status(ctx)
					if err != nil {
						return err
					}
					if status.Owner == "shared" {
						d.Text = withBase(d)
					}
				}
				_, err = io.WriteString(verbatim(c.out), d.Text)
			}
			return err
		},
	}
}

// fromFile adds the flag --file.
func fromFile(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVarP(file, "file", "f", "", "path of the file, or - for stdin")
	cmd.MarkFlagRequired("file")
	cmd.MarkFlagFilename("file", "yaml", "yml")
}

func (c *ctl) configDiff() *cobra.Command {
	var file string
	cmd := &cobra.Command{Use: "diff -f FILE", Short: "Show the changes that a file would make, and their effects", Args: cobra.NoArgs,
		Long: `Show the changes that a file would make, and their effects. The exit code is 10 if
there are any, and 0 if there are none.`}
	fromFile(cmd, &file)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		d, _, err := c.readDraft(cmd, file)
		if err != nil {
			return err
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		done, err := c.client().Diff(ctx, d)
		if err != nil {
			return err
		}
		if err := c.showApplied(done); err != nil || !done.Changed {
			return err
		}
		return differs{}
	}
	return cmd
}

func (c *ctl) configApply() *cobra.Command {
	var a api.ChangeOptions
	var file string
	cmd := &cobra.Command{
		Use: "apply -f FILE", Short: "Replace the configuration of listeners, routes, pools and services", Args: cobra.NoArgs,
		Long: `Replace the listeners, routes, pools and services of the shared configuration. lbd
validates it, and every worker prepares it, before any worker uses it. After an error
the running configuration stays unchanged.

If the node takes these sections from its configuration file (see lbctl config
adopt), edit that file and run lbctl config reload instead.

If FILE comes from lbctl config show, and somebody else has changed the text since, the
command fails with code 5. --if-match or --force replaces that check.

FILE can be this node's whole configuration file. Its other settings take effect only
with the next reload.

lbctl reads the certificates, lists and pages that the file refers to, with your
permissions, and sends them to all nodes. It looks for a relative name beside FILE,
then beside the node's configuration file (except over ssh).

Each file that lbctl finds replaces the copy in the shared configuration. If lbctl
does not find a file, the shared copy stays. The command fails if your certificate or
revocation list is older than the shared copy.

With --confirm 60s, lbd reverts the change after that time unless you run lbctl
config confirm. A change that cuts off your access is therefore undone, even if
lbd restarts in between.`,
	}
	fromFile(cmd, &file)
	confirmFlags(cmd, &a)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		d, base, err := c.readDraft(cmd, file)
		if err != nil {
			return err
		}
		return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			return applyOn(ctx, api, base, d, a)
		})
	}
	return cmd
}

// change executes a change of the configuration and prints its result.
func (c *ctl) change(cmd *cobra.Command, what string, do func(*admin.Client) (api.ChangeResult, error)) error {
	var done api.ChangeResult
	err := c.withProgress(what, func() error {
		var err error
		done, err = do(c.client())
		return err
	})
	if err != nil {
		return unanswered(err)
	}
	if err := c.showApplied(done); err != nil {
		return err
	}
	for _, line := range done.NotInForce {
		c.printError("lbctl: %s", line)
	}
	if done.NotInForce != nil {
		return degraded{}
	}
	return c.lagging(done)
}

// unanswered converts the error from a request to change the configuration. If lbd was busy or restarting, nothing has
// changed, and the result has type postponed. If the request was sent but got no response, the outcome is unknown, and
// the result has type timeout. Other errors are returned unchanged.
func unanswered(err error) error {
	if e, ok := errors.AsType[*admin.Error](err); ok && (e.Code == admin.CodeBusy || e.Code == admin.CodeRestart) {
		return postponed{e}
	}
	u, ok := errors.AsType[*admin.Unreachable](err)
	if !ok || !u.Sent {
		return err
	}
	cause := fmt.Sprintf("lbd did not respond (%v)", u.Err)
	if errors.Is(err, context.Canceled) {
		cause = "interrupted"
	}
	return timeout{fmt.Errorf("%s, so the change may or may not take effect; see `lbctl config history`", cause)}
}

// lagging returns an error if some live nodes have not applied a committed change. In a dry run, it returns an error if
// some nodes rejected the change or did not check it. The user is told which nodes these are.
func (c *ctl) lagging(done api.ChangeResult) error {
	nodes := done.Lagging()
	switch {
	case nodes == nil:
		return nil
	case done.DryRun && slices.ContainsFunc(done.Nodes, func(n api.NodeResult) bool { return n.State == api.EditRejected }):
		return &admin.Error{Code: admin.CodeRejected, Detail: "the change would not be in use on " + words.SomeOf(nodes)}
	case done.DryRun:
		c.printError("lbctl: the change was not checked on %s", words.SomeOf(nodes))
		return degraded{}
	}
	c.printError("lbctl: the change is committed, but not in use on %s; lbd retries automatically", words.SomeOf(nodes))
	return degraded{}
}

func (c *ctl) read(file string) ([]byte, error) {
	in := c.in
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, maxDocument+1))
	if err == nil && len(text) > maxDocument {
		return nil, fmt.Errorf("read %s: the file has more than %d bytes", file, maxDocument)
	}
	return text, err
}

// plainChange builds a command that changes the configuration and takes no arguments.
func (c *ctl) plainChange(
	use, short, long, what string, do func(*admin.Client, *cobra.Command, api.ChangeOptions) (api.ChangeResult, error),
) *cobra.Command {
	var a api.ChangeOptions
	return forceFlag(dryRunFlags(&cobra.Command{Use: use, Short: short, Long: long, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.change(cmd, what, func(api *admin.Client) (api.ChangeResult, error) { return do(api, cmd, a) })
		}}, &a), &a)
}

func (c *ctl) configConfirm() *cobra.Command {
	var a api.ChangeOptions
	return requestFlag(dryRunFlags(&cobra.Command{Use: "confirm", Short: "Confirm a change that was made with --confirm",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			done, err := c.client().Confirm(ctx, a)
			switch {
			case err != nil:
				return unanswered(err)
			case done.DryRun:
				return c.printResult(done, done.Generation.String(), "Generation %s is waiting for confirmation.", done.Generation)
			}
			if err := c.printResult(done, done.Generation.String(), "Generation %s is confirmed.", done.Generation); err != nil {
				return err
			}
			if c.format == "table" || c.format == "wide" {
				c.showNodes(done.Nodes)
			}
			return c.lagging(done)
		}}, &a), &a)
}

func (c *ctl) configReload() *cobra.Command {
	return c.plainChange("reload", "Reload the configuration file, like SIGHUP",
		`Reload the configuration file, and wait until it has taken effect. If a changed key
needs new processes, lbd replaces itself and the workers, as in an upgrade. If any part
of the file cannot take effect, the command fails and changes nothing. If a certificate
or block list has become invalid, lbd keeps its previous content. In a file that grants
access, it skips the bad lines. In both cases it applies the other changes, and the
exit code is 8.`, "preparing the configuration in the workers",
		func(api *admin.Client, cmd *cobra.Command, a api.ChangeOptions) (api.ChangeResult, error) {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			return api.Reload(ctx, a)
		})
}

func (c *ctl) configAdopt() *cobra.Command {
	var a api.ChangeOptions
	cmd := &cobra.Command{Use: "adopt", Short: "Move listeners, routes, pools and services from the file to lbctl", Args: cobra.NoArgs,
		Long: `Switch from editing the configuration file to editing a shared configuration with
lbctl. To switch a node back, run lbctl config release.

The command copies the sections listeners, routes, pools, services, acme and protect
from the file to data_dir. It also copies the certificates, lists and pages that they
refer to. This node follows those files, and shares their changes, such as a renewal by
certbot. It stops following a file once somebody replaces it with lbctl config put or apply.

The node's own settings still come from the file. If you leave the copied sections in
the file, a reload fails when they differ from the shared configuration.

In a cluster, one command switches all nodes to the objects in this node's file, and
starts the store (etcd) that puts edits in order. If the cluster already has a shared
configuration, the nodes use that instead, unless all of them have released it.`}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			return api.Adopt(ctx, a)
		})
	}
	return requestFlag(dryRunFlags(cmd, &a), &a)
}

func (c *ctl) configRelease() *cobra.Command {
	var o admin.ReleaseRequest
	cmd := c.plainChange("release", "Move listeners, routes, pools and services back to the file",
		`Use listeners, routes, pools and services from the configuration file again. The
command fails if the file differs from the running configuration, so that no change
is lost: copy the output of lbctl config show into the file first, or use --discard.`, "preparing the configuration in the workers",
		func(api *admin.Client, cmd *cobra.Command, a api.ChangeOptions) (api.ChangeResult, error) {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			return api.Release(ctx, o, a)
		})
	cmd.Flags().BoolVar(&o.Discard, "discard", false,
		"discard the shared configuration even if the file differs from the running configuration")
	return cmd
}

func (c *ctl) configHistory() *cobra.Command {
	return &cobra.Command{Use: "history", Short: "List the stored generations, newest first", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.client().History(ctx)
			if err != nil {
				return err
			}
			t := &table{narrow: 4, heads: []string{"GENERATION", "TIME", "ACTION", "USER", "OWNER", "BYTES"}}
			for _, g := range all {
				name := g.Generation.String()
				if g.Current {
					name += " (running)"
				}
				if g.Error != "" {
					g.Action = "unreadable: " + g.Error
				}
				t.add(g.Generation.String(), name, stamp(g.Time), g.Action, g.By, g.Owner, g.Bytes)
			}
			return c.show(all, withColumn(t, 4, "REASON", all, func(g api.HistoryEntry) string { return g.Reason }))
		}}
}

func (c *ctl) configRollback() *cobra.Command {
	var a api.ChangeOptions
	return confirmFlags(&cobra.Command{Use: "rollback [GENERATION]", Short: "Restore the objects of an earlier generation",
		Args: cobra.MaximumNArgs(1),
		Long: `Undo the last edit of the configuration's text. To go further back, name a generation
(a version of the configuration), such as 42@edge-1.

A rollback creates a new generation, so a second rollback undoes the first.
Certificates, lists and pages keep their current contents. lbctl config history lists
the generations.`,
		ValidArgsFunction: c.completeGeneration,
		RunE: func(cmd *cobra.Command, args []string) error {
			var o admin.RollbackRequest
			if len(args) > 0 {
				o.Generation = args[0]
			}
			return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
				ctx, cancel := withTimeout(cmd)
				defer cancel()
				return api.Rollback(ctx, o, a)
			})
		}}, &a)
}

// showApplied prints the result of a change: differences, effects and the running
// generation.
func (c *ctl) showApplied(a api.ChangeResult) error {
	if c.format != "table" && c.format != "wide" {
		return c.printResult(a, a.Generation.String(), "")
	}
	for _, d := range a.Changes {
		fmt.Fprintln(c.out, cell(d.Text))
		if d.Breaks != "" {
			fmt.Fprintf(c.out, "  breaks: %s\n", d.Breaks)
		}
	}
	if a.File != "" && a.DryRun {
		fmt.Fprintf(c.out, "This would edit %s.\n", cell(a.File))
	} else if a.File != "" {
		fmt.Fprintf(c.out, "Edited %s; if a tool deploys that file, change it there too.\n", cell(a.File))
	}
	if a.Upgrade != nil {
		fmt.Fprintf(c.out, "new processes for: %s\n", strings.Join(a.Upgrade, ", "))
	}
	if len(a.Notes) > 0 {
		fmt.Fprintln(c.out, config.Errors(a.Notes))
	}
	for _, line := range a.Fatal {
		fmt.Fprintf(c.out, "only with --force: %s\n", cell(line))
	}
	if c.format == "wide" {
		c.showBuilt(c.out, a.Workers)
	}
	switch {
	case a.DryRun && a.Changed:
		fmt.Fprintf(c.out, "%s, not applied. Generation %s is running.\n", words.Plural(len(a.Changes), "change"), a.Generation)
	case !a.Changed:
		fmt.Fprintf(c.out, "No changes. Generation %s is running.\n", a.Generation)
	case len(a.Workers) > 0:
		fmt.Fprintf(c.out, "Generation %s is running on %s.\n", a.Generation, words.Plural(len(a.Workers), "worker"))
	default:
		fmt.Fprintf(c.out, "Generation %s is running.\n", a.Generation)
	}
	c.showNodes(a.Nodes)
	if len(a.Followed) > 0 {
		fmt.Fprintf(c.out, "This node shares later changes of %s.\n", cell(words.SomeOf(a.Followed)))
	}
	c.showUnfollowed(a)
	if t := a.Trial; t != nil {
		fmt.Fprintf(c.out, "lbd reverts to generation %s in %s unless you run: lbctl config confirm\n",
			t.Back, span(max(0, t.Until.Sub(now()).Round(time.Second))))
	}
	return nil
}

// showUnfollowed tells the operator how to replace the shared files that this node does not follow.
func (c *ctl) showUnfollowed(a api.ChangeResult) {
	if len(a.Unfollowed) == 0 {
		return
	}
	fmt.Fprintln(c.out, "This node does not follow the files below. After you change one, run its command:")
	for _, arguments := range a.Unfollowed {
		line := "  lbctl config put"
		for _, argument := range arguments {
			line += " " + shellWord(cell(argument))
		}
		fmt.Fprintln(verbatim(c.out), line)
	}
}

func (c *ctl) showNodes(all []api.NodeResult) {
	for _, v := range all {
		fmt.Fprintf(c.out, "node %s  %s  %s\n", v.Node, v.State, cell(v.Detail))
	}
}

// showBuilt prints whether each worker accepted or rejected the configuration.
func (c *ctl) showBuilt(w io.Writer, all []api.BuildResult) {
	for _, b := range all {
		result := "ok"
		if !b.OK {
			result = "rejected: " + b.Error
		}
		fmt.Fprintf(w, "worker %s (pid %d)  %s  %s\n", b.Worker, b.PID, cell(result), b.Took.Round(time.Millisecond))
	}
}
