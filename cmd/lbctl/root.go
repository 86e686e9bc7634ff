package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cirque-lb/lb/internal/admin"
)

// While lbctl waits for a response, it regularly probes whether lbd is alive. The request times out only if lbd answers
// no probe for the duration of requestTimeout.
const (
	requestTimeout = 2 * time.Minute
	probeEvery     = 15 * time.Second
)

// ctl is one execution of lbctl.
type ctl struct {
	in        io.Reader
	out, errs io.Writer
	address   string
	format    string
	remote    *admin.Client // cached, so that the ssh connection is reused
	onlyNode  string        // see coverCluster
	parsed    bool          // the command line was valid, and the command has started
}

func (c *ctl) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "lbctl",
		Short: "Control a Cirque load balancer",
		Example: `  lbctl status                                # is anything wrong?
  lbctl why                                   # which requests failed, and why?
  lbctl explain https://shop.example/cart     # where would this request go?
  lbctl config reload                         # apply the edited file
  lbctl backend drain shop/10.0.1.1:8080 --wait`,
		Version:           version,
		SilenceErrors:     true,
		SilenceUsage:      true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error { return c.check(cmd) },
	}
	flags := root.PersistentFlags()
	flags.StringVar(&c.address,
		"addr", "", "path of the admin socket, or ssh://[USER@]HOST[:PORT][/SOCKET] (default: $LBCTL_ADDR, "+
			"then the default of admin.socket)")
	flags.StringVarP(&c.format, "output", "o", "table", "output format: table, wide, json, yaml or name")
	root.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp))
	root.SetVersionTemplate("lbctl {{.Version}}\n")
	addGroup(root, "Find out what happens:", c.status(), c.why(), c.explain(), c.events(), c.top(), c.connection(), c.capture(), c.doctor())
	addGroup(root, "Manage sites and their traffic:", c.config(), c.listener(), c.route(), c.pool(),
		c.backend(), c.service(), c.cert(), c.cache(), c.canary(), c.ban())
	addGroup(root, "Manage nodes:", c.node(), c.worker(), c.cluster(), c.upgrade())
	root.AddCommand(c.schema(), c.password(), c.version(), c.dialStdio())
	c.markBegin(root)
	return root
}

// addGroup adds commands below a title in the help.
func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}

// withNouns improves the error for an unknown command that is a verb without its noun, such as `lbctl reload`.
func withNouns(root *cobra.Command, err error) error {
	var word string
	if _, other := fmt.Sscanf(err.Error(), "unknown command %q", &word); other != nil {
		return err
	}
	var meant []string
	for _, noun := range root.Commands() {
		for _, verb := range noun.Commands() {
			if verb.Name() == word {
				meant = append(meant, "`"+verb.CommandPath()+"`")
			}
		}
	}
	if meant == nil {
		return err
	}
	return fmt.Errorf("unknown command %q; did you mean %s?", word, strings.Join(meant, " or "))
}

// markBegin arranges for c.parsed to be set when a command starts to run. Any error before that point is a usage error.
func (c *ctl) markBegin(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		c.markBegin(sub)
	}
	if do := cmd.RunE; do != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			c.parsed = true
			return do(cmd, args)
		}
	}
}

// check rejects invalid values of the common flags, and prepares c.out for the selected format.
func (c *ctl) check(cmd *cobra.Command) error {
	if err := checkFlags(cmd); err != nil {
		return err
	}
	if !contains(formats, c.format) {
		return fmt.Errorf("-o %s: unknown format; use one of: %s", c.format, strings.Join(formats, ", "))
	}
	if c.format == "table" || c.format == "wide" {
		c.out = wrapping{c.out}
	}
	address := cmp.Or(c.address, os.Getenv("LBCTL_ADDR"))
	switch scheme, _, ok := strings.Cut(address, "://"); {
	case !ok, scheme == "unix":
	case scheme != "ssh":
		return fmt.Errorf("--addr %s: use the path of a unix socket, or ssh://HOST", address)
	case cmd.Name() == "doctor":
		return fmt.Errorf("--addr %s: doctor checks its own host; run it there: ssh HOST lbctl doctor", address)
	default:
		if _, err := sshArguments(address); err != nil {
			return fmt.Errorf("--addr %s: %w", address, err)
		}
	}
	return nil
}

// checkFlags rejects empty and negative values. For example, an empty --if-match probably comes from an unset variable
// in a script. Accepting it would silently make the change unconditional.
func checkFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		switch value := f.Value.String(); {
		case f.Value.Type() == "string" && value == "":
			err = fmt.Errorf("--%s is empty", f.Name)
		case f.Value.Type() == "duration" && value[0] == '-':
			err = fmt.Errorf("--%s %s: the duration must not be negative", f.Name, value)
		}
	})
	return err
}

// noun returns a command that groups subcommands. When run without a subcommand, it lists the available ones.
func noun(name, short string, verbs ...*cobra.Command) *cobra.Command {
	n := &cobra.Command{Use: name, Short: short}
	var names []string
	for _, v := range verbs {
		names = append(names, v.Name())
	}
	n.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return fmt.Errorf("missing subcommand: use %s %s", cmd.CommandPath(), strings.Join(names, "|"))
		}
		return fmt.Errorf("%s has no subcommand %q; use one of: %s", cmd.CommandPath(), args[0], strings.Join(names, ", "))
	}
	n.RunE = func(*cobra.Command, []string) error { return nil }
	n.AddCommand(verbs...)
	return n
}

// client returns a client for the admin API.
func (c *ctl) client() *admin.Client {
	address := c.socket()
	if !strings.HasPrefix(address, "ssh://") {
		return admin.Dial(address)
	}
	if c.remote == nil {
		c.remote = admin.DialWith(address, func(ctx context.Context) (net.Conn, error) { return dialSSH(ctx, address) })
	}
	return c.remote
}

// withTimeout returns the context for a request of a command.
func withTimeout(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	request, giveUp := context.WithCancelCause(cmd.Context())
	ctx, cancel := whileAlive(request, func(ctx context.Context) error {
		c := &ctl{address: cmd.Flag("addr").Value.String()}
		ctx, answered := context.WithCancel(ctx)
		defer answered()
		if filepath.Dir(c.socket()) == filepath.Dir(systemSocket) {
			go watchUnit(ctx, giveUp)
		}
		_, err := c.client().Version(ctx)
		return err
	})
	return ctx, func() { cancel(); giveUp(nil) }
}

// watchUnit calls giveUp if lbd.service has no supervisor, and checks that every second until ctx ends. systemd keeps the
// admin socket open even if it cannot execute lbd, so the connection itself does not fail.
func watchUnit(ctx context.Context, giveUp context.CancelCauseFunc) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		state, err := exec.CommandContext(ctx, "systemctl", "show", "--property=SubState", "--value", "lbd.service").Output()
		if err != nil {
			return // this host may have no systemd
		}
		if strings.HasPrefix(string(state), "auto-restart") {
			giveUp(errNoSupervisor)
		}
	}
}

var errNoSupervisor = errors.New("lbd is not running, and systemd keeps trying to start it; " + seeJournal)

// whileAlive returns a context that is cancelled when lbd stops answering probes. A fixed timeout would not do, because
// applying a large configuration on a busy host can take arbitrarily long. The wait still ends, because lbd has its own
// timeout for each step.
func whileAlive(ctx context.Context, probe func(context.Context) error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	silent := time.AfterFunc(requestTimeout, func() {
		cancel(fmt.Errorf("no response for %s: %w", requestTimeout, context.DeadlineExceeded))
	})
	go func() {
		defer silent.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(probeEvery):
			}
			if probe(ctx) == nil {
				silent.Reset(requestTimeout)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// someOf joins names for a sentence.
func someOf(names []string) string { return strings.Join(names, ", ") }

func contains(list []string, s string) bool {
	for _, l := range list {
		if l == s {
			return true
		}
	}
	return false
}

// printError writes a message for the user to stderr. Results go to stdout.
func (c *ctl) printError(format string, args ...any) { fmt.Fprintf(c.errs, format+"\n", args...) }
