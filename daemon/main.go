//go:build linux

package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/journal"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/supervisor"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/render"
	"github.com/cirque-lb/lb/internal/manual"
	"github.com/cirque-lb/lb/internal/textfile"
	"github.com/cirque-lb/lb/internal/words"
)

// Exit codes of lbd. lbctl has more.
const (
	exitError    = 1
	exitUsage    = 2
	exitConfig   = 3 // invalid configuration
	exitConflict = 5 // another lbd is running
	exitMissing  = 6 // missing privilege or kernel feature
	exitLeft     = 7 // the node has left; the unit lists this code in RestartPreventExitStatus
)

// codedError is an error with an exit code.
type codedError struct {
	code int
	error
}

func (c codedError) Unwrap() error { return c.error }

func runMain(p Program) {
	if err := setUp(p); err != nil {
		journal.Print(os.Stderr, slog.LevelError, err.Error())
		os.Exit(exitConfig)
	}
	acceptNegativeSerials()
	root := newRoot()
	root.SetArgs(commandLine())
	manual.Completion(root)
	c, err := root.ExecuteC()
	if errors.Is(err, errLeft) {
		os.Exit(exitLeft)
	}
	if err != nil {
		text, code := describeError(err, c.Name())
		if p.Config != nil {
			text = render.WithGoNames(text)
		}
		journal.Print(os.Stderr, slog.LevelError, text)
		os.Exit(code)
	}
	os.Exit(0)
}

// documentAdvice tells the operator what to do if the saved shared configuration is invalid. The usual advice, to run
// `lbd validate`, would not help, because that command does not read the shared configuration.
const documentAdvice = "This version rejects the shared configuration in data_dir, so changing the configuration file does not help. " +
	"Start the previous version of lbd, correct the text of `lbctl config show` with `lbctl config apply`, and upgrade again."

// fileAdvice tells the operator what to do if the shared configuration refers to a missing or invalid file. Going back
// to the previous version of lbd, as documentAdvice suggests, would not help in that case.
const fileAdvice = "The shared configuration in data_dir names a file that is missing or invalid. Restore that file, " +
	"and start lbd again. " +
	"The newest file in data_dir/generations has that configuration."

// variableAdvice tells the operator what to do if the shared configuration needs a variable that this node lacks.
const variableAdvice = "Set the variable in the file that node.variables_file names, or in the environment, and start lbd again."

// describeSharedConfigErrors returns the message for errors in the saved shared configuration.
func describeSharedConfigErrors(es config.Errors) string {
	text, advice := "lbd: "+strings.ReplaceAll(es.Public(), "; ", "\n")+"\n", fileAdvice
	for _, e := range es {
		switch e.Code {
		case config.CodeFileRead:
			// This message only names a file that can no longer be read. It contains no secret, so print it in full.
			text += e.Message + "\n"
		case config.CodeFileContent, config.CodeFilePair:
		default:
			advice = documentAdvice
		}
	}
	if config.LacksVariable(es) {
		advice = variableAdvice
	}
	return text + advice
}

// describeError returns the message and the exit code for a command's error. For `lbd validate` and `lbd run`, the
// message may quote lines of the configuration file. For other commands it does not, because their errors end up in a
// log.
func describeError(err error, command string) (string, int) {
	var es config.Errors
	var c codedError
	var locked *supervisor.LockedError
	switch {
	case errors.As(err, &es) && thisProgram.compiled != nil:
		return thisProgram.located(es).Error(), exitConfig
	case errors.As(err, &es) && node.InSharedConfig(es):
		return describeSharedConfigErrors(es), exitConfig
	case errors.As(err, &es) && (command == "validate" || command == "run" && mayQuote(es)):
		return es.Error() + "\n" + words.Plural(len(es), "error") + ".", exitConfig
	case errors.As(err, &es):
		return "lbd: " + strings.ReplaceAll(es.Public(), "; ", "\n") +
			"\n`lbd validate -c FILE` shows the lines and how to correct them.", exitConfig
	case errors.As(err, &c):
		return "lbd: " + err.Error(), c.code
	case errors.As(err, &locked):
		return "lbd: " + err.Error(), exitConflict
	case errors.Is(err, fs.ErrPermission):
		return "lbd: " + err.Error(), exitMissing
	}
	return "lbd: " + err.Error(), exitError
}

// mayQuote reports whether errors on stderr may quote the offending configuration lines. Quoting is always allowed on a
// terminal, and never in the journal. A pipe or file may be a log, so quoting there is allowed only if every user of
// the host can read the configuration anyway.
func mayQuote(es config.Errors) bool {
	if _, err := unix.IoctlGetTermios(int(os.Stderr.Fd()), unix.TCGETS); err == nil {
		return true
	}
	public := map[string]bool{}
	for _, e := range es {
		if !public[e.File] && !isPublic(e.File) {
			return false
		}
		public[e.File] = true
	}
	return os.Getenv("JOURNAL_STREAM") == ""
}

// isPublic reports whether a configuration file is safe to quote in a log. The file must be readable by all users, and
// must not refer to variables.
func isPublic(file string) bool {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() || info.Mode()&0o004 == 0 {
		return false
	}
	text, err := os.ReadFile(file)
	return err == nil && !bytes.Contains(textfile.Decode(text), []byte("${"))
}

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:           "lbd",
		Short:         "An L4/L7 load balancer for bare-metal Linux edge hosts",
		Version:       thisProgram.version(),
		SilenceErrors: true,
		SilenceUsage:  true,
		// Reject an unknown subcommand instead of treating it as a positional argument.
		Args: usage(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		return codedError{exitUsage, fmt.Errorf("%w\nsee %s --help", err, c.CommandPath())}
	})
	root.AddCommand(newRun(), newValidate(), newExplain(), newReload(), newDetach(), newAgent(),
		newVersion(), newWorker(), newPreflight(), newStandby())
	return root
}

// usage wraps an argument check, so that its errors carry the exit code for wrong usage.
func usage(check cobra.PositionalArgs) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if err := check(c, args); err != nil {
			return codedError{exitUsage, fmt.Errorf("%w\nsee %s --help", err, c.CommandPath())}
		}
		return nil
	}
}

// configFlag adds the flag -c.
func configFlag(c *cobra.Command) *string {
	if thisProgram.compiled != nil {
		return &thisProgram.compiledFile
	}
	return c.Flags().StringP("config", "c", "/etc/lbd/lbd.yaml", "path of the configuration `file`")
}

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: usage(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), "lbd", thisProgram.version())
			return err
		},
	}
}

// newStandby returns the command of the standby process; see startStandby.
func newStandby() *cobra.Command {
	return &cobra.Command{
		Use: "standby", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) { os.Exit(standby(args)) },
	}
}
