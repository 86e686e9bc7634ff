//go:build linux

package daemon

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/supervisor"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
	"github.com/cirque-lb/lb/l4"
)

// preflightTimeout bounds how long a binary may take to describe itself.
const preflightTimeout = 10 * time.Second

// preflightReply is how a new binary describes itself to the running supervisor. The preflight command and the meaning
// of these fields are the same in every version.
type preflightReply struct {
	Version     string `json:"version"`
	Inheritance int    `json:"handover"`
	Control     int    `json:"control"`        // oldest supported version of the control protocol
	Newest      int    `json:"control_newest"` // newest supported version; 0 means the same as Control
	Cache       int    `json:"cache"`

	XDP    string            `json:"xdp,omitempty"` // l4.ProgramDigest
	Launch supervisor.Launch `json:"launch,omitzero"`
	Fixed  map[string]string `json:"fixed,omitempty"` // see fixedSettings; only with a Program.Config

	PostponesEdit bool `json:"postpones_edit,omitempty"` // see postponeEdit; a binary without it starts with the file
}

// fixedSettings returns the settings of a Program.Config that must stay the same in an upgrade. If they changed, the
// new supervisor would not find the existing workers and state. It returns nil if the program uses a configuration
// file.
func fixedSettings(c *config.Config) map[string]string {
	if thisProgram.compiled == nil {
		return nil
	}
	return map[string]string{
		"Node.Name": c.Node.Name, "Node.RunDir": c.Node.RunDir, "Node.DataDir": c.Node.DataDir,
		"Admin.Socket": c.Admin.Socket, "Fastpath.Pins": c.Fastpath.Pins,
	}
}

var (
	errOtherKind = errors.New("only one of the two programs has a Program.Config, so stop one and start the other")
	errFixed     = errors.New("the change needs a restart")
)

// newPreflight returns the preflight command. Before an upgrade, the running supervisor starts the next binary with
// this command.
func newPreflight() *cobra.Command {
	c := &cobra.Command{Use: "preflight", Hidden: true, Args: usage(cobra.NoArgs)}
	file := c.Flags().StringP("config", "c", "", "")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if (thisProgram.compiled != nil) != (filepath.Base(*file) == compiledName) {
			return errOtherKind
		}
		config, _, err := thisProgram.originOf(*file).Parse()
		if err != nil {
			return err
		}
		if _, err := clusterKeys(config, *file); err != nil {
			return err
		}
		fmt.Fprintln(c.OutOrStdout()) // start on a new line, in case the program's main has printed something
		return json.NewEncoder(c.OutOrStdout()).Encode(preflightReply{
			thisProgram.version(), inheritanceVersion, control.OldestProtocol, control.Protocol, proxy.CacheLayout,
			l4.ProgramDigest(), thisProgram.workerLaunch(), fixedSettings(config), true,
		})
	}
	return c
}

// preflight runs a new binary and stores that binary's self-description in reply. preflight returns an error if the
// binary cannot replace this supervisor.
func (d *daemon) preflight(ctx context.Context, program *os.File, reply *preflightReply) error {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	args, env := d.program.helperCommand("preflight", "-c", d.file)
	c := exec.CommandContext(ctx, "/proc/self/fd/3", args...)
	c.Env = env
	c.ExtraFiles = []*os.File{program} // descriptor 3 in the child; if the program is a script, its interpreter reads the script from there
	// On timeout, kill the whole process group, because the binary's children could keep the output pipe open.
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = time.Second
	var out, messages bytes.Buffer
	c.Stdout, c.Stderr = &out, &messages
	err := c.Run()
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("the new lbd did not start within %v", preflightTimeout)
	case err != nil && messages.Len() > 0:
		return &outputError{fmt.Errorf("the new lbd does not start (%w)", err), firstLines(messages.String())}
	case err != nil:
		return fmt.Errorf("the new lbd does not start: %w", err)
	}
	text := bytes.TrimSpace(out.Bytes())
	if err := json.Unmarshal(text[bytes.LastIndexByte(text, '\n')+1:], reply); err != nil {
		return errors.New("the binary is not an lbd that supports upgrades")
	}
	newest := max(reply.Control, reply.Newest)
	if reply.Inheritance != inheritanceVersion || control.Protocol < reply.Control || control.Protocol > newest {
		return fmt.Errorf("lbd %s uses %w %d of the handover and %d of the control protocol; the running lbd uses %d and %d",
			reply.Version, errVersions, reply.Inheritance, newest, inheritanceVersion, control.Protocol)
	}
	fixed := fixedSettings(d.config)
	// Compare the Node.* fields first; reverse alphabetical order does that. A change to one of them also changes the
	// defaults of the other settings, and the error should name the original change.
	for _, field := range slices.Backward(slices.Sorted(maps.Keys(fixed))) {
		if reply.Fixed[field] != fixed[field] {
			return fmt.Errorf("its Config.%s is %q instead of %q, so %w", field, reply.Fixed[field], fixed[field], errFixed)
		}
	}
	if reply.Cache != proxy.CacheLayout {
		d.log.Warn("the cache is empty after the upgrade, because the new lbd stores responses in a different format",
			"version", reply.Version)
		d.supervisor.EmptyCache()
	}
	return nil
}

// outputError holds a new binary's error and its output. The output may quote the configuration.
type outputError struct {
	error
	text string
}

func (w *outputError) Error() string { return w.error.Error() + ": " + w.text }

// Public returns the error without the output.
func (w *outputError) Public() string { return w.error.Error() }

func (w *outputError) Unwrap() error { return w.error }

// errVersions reports a binary with an incompatible inheritance or control protocol version.
var errVersions = errors.New("version")

// firstLines returns the first 8 lines and at most 1000 bytes of a text.
func firstLines(text string) string {
	lines := strings.SplitN(strings.TrimSpace(text), "\n", 9)
	text = strings.Join(lines[:min(len(lines), 8)], "\n")
	return text[:min(len(text), 1000)]
}

// upgrade checks the binary, replaces the workers, and asks d.serve to replace the supervisor.
func (d *daemon) upgrade(ctx context.Context, binary string, a api.ChangeOptions) error {
	if d.program.isOneProcess {
		return errOneProcess
	}
	if err := d.awaitFinalUpgrade(ctx); err != nil {
		return err
	}
	if err := d.node.CheckDisk(); err != nil {
		return err
	}
	if err := d.node.Config().CheckVariables(); err != nil {
		return err
	}
	path := cmp.Or(binary, d.binary)
	var reply preflightReply
	program, err := privilege.OpenBinary(path)
	if err == nil {
		err = d.preflight(ctx, program, &reply)
	}
	if err != nil {
		program.Close()
		d.noteFailedUpgrade(fmt.Sprintf("%s cannot be used: %s", path, api.Public(err)))
		return &node.Error{
			Kind: node.NotReady,
			Text: fmt.Sprintf("the upgrade failed and the old workers keep serving: %s cannot be used: %v", path, err), Err: err,
		}
	}
	if !reply.PostponesEdit && !a.Force && d.program.compiled == nil {
		if err := d.node.Config().CheckEditedFile(ctx); err != nil {
			program.Close()
			d.noteFailedUpgrade(api.Public(err))
			return err
		}
	}
	if err := d.checkLinks(reply.XDP, a); err != nil {
		program.Close()
		return err
	}
	next := &successor{program: program, isForced: a.Force, emptyCache: d.program.compiled != nil && reply.Cache != proxy.CacheLayout}
	if err := d.upgradeWorkers(ctx, program, reply.Launch, a); err != nil {
		program.Close()
		return err
	}
	d.replaceBy(next)
	return nil
}

func (d *daemon) noteFailedUpgrade(why string) {
	d.node.Note(terms.Event{Time: time.Now(), Kind: "node.upgrade-failed", Subject: d.config.Node.Name, Detail: why})
}

// checkLinks rejects an upgrade whose XDP program takes links down, unless the node is drained. A standalone node only
// records an event, because no other node could take its traffic.
func (d *daemon) checkLinks(digest string, a api.ChangeOptions) error {
	if d.datapath == nil {
		return nil
	}
	note, err := judgeLinkResets(d.datapath.ResetByUpgrade(digest), d.cluster != nil, a)
	if err != nil {
		d.noteFailedUpgrade(note)
	} else if note != "" {
		d.node.Note(terms.Event{Time: time.Now(), Kind: "fastpath.changed", Subject: d.config.Node.Name, Detail: note})
	}
	return err
}

// judgeLinkResets describes the effect of an upgrade on these NICs, and returns an error if the node needs a drain first.
func judgeLinkResets(nics []string, isClustered bool, a api.ChangeOptions) (note string, err error) {
	if len(nics) == 0 {
		return "", nil
	}
	note = "the new lbd has another XDP program, which takes the link down for some seconds at " + strings.Join(nics, ", ")
	if isClustered && !a.Force {
		err = &node.Error{Kind: node.NotReady, Text: note + "; run `lbctl node drain --wait` first, or add --force, " +
			"which also applies any edit of the file without its checks"}
	}
	return note, err
}

// upgradeWorkers replaces the workers. That is not possible yet with a Program.Config, because only the new binary
// contains the new configuration. In that case upgradeWorkers just announces the upgrade, and the next supervisor
// replaces the workers.
func (d *daemon) upgradeWorkers(ctx context.Context, program *os.File, l supervisor.Launch, a api.ChangeOptions) error {
	if d.program.compiled != nil {
		return d.node.AnnounceUpgrade(ctx, a)
	}
	d.supervisor.SetLaunch(l)
	err := d.node.Upgrade(ctx, byDescriptor(program), a)
	if err != nil {
		d.supervisor.SetLaunch(d.program.workerLaunch())
	}
	return err
}

// postponeEdit makes the supervisor of an upgrade start with the running configuration, if the file has been edited. An edit
// that needs --force then cannot take a site down, and does not hold up the new binary either.
func (h *inheritance) postponeEdit(state *node.State) {
	if h != nil && h.Reload == nil && !h.Force {
		h.hasPostponedEdit = state.PostponeEdit(h.keptVariables())
	}
}

// reloadPostponed ends an upgrade with the reload of an edited file. The status reports a rejection.
func (d *daemon) reloadPostponed(ctx context.Context) {
	if !d.inheritance.hasPostponedEdit || ctx.Err() != nil {
		return
	}
	d.awaits.Store(new("the edited file is being reloaded"))
	done, err := d.reload(ctx, api.ChangeOptions{By: "upgrade"})
	d.program.printNotes(done.Notes)
	if err != nil && ctx.Err() == nil {
		d.log.Error("the upgrade keeps the running configuration", "err", api.Public(err))
	}
}

// upgradeAwaits returns what the upgrade that started this supervisor is still waiting for, or "".
func (d *daemon) upgradeAwaits() string {
	if what := d.awaits.Load(); what != nil {
		return *what
	}
	if d.inheritance != nil {
		return "the new supervisor is starting"
	}
	return ""
}

// awaitPeers polls the peers, with exponential backoff, until they all see this node as serving. Only then is it safe
// to upgrade the next node.
func (d *daemon) awaitPeers(ctx context.Context) {
	const firstPause, maxPause = 50 * time.Millisecond, 2 * time.Second
	for pause := firstPause; d.cluster != nil; pause = min(2*pause, maxPause) {
		unaware := d.cluster.UnawarePeers(ctx)
		if len(unaware) == 0 {
			break
		}
		d.awaits.Store(new("the node is not yet seen as serving by " + words.SomeOf(unaware)))
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
	if ctx.Err() == nil {
		d.awaits.Store(new(""))
	}
}

// successor is the program that replaces this supervisor.
type successor struct {
	program *os.File
	reload  *pendingReload // nil in an upgrade

	emptyCache bool // see inheritance.EmptyCache
	isForced   bool // see inheritance.Force
}

// replaceBy asks d.serve to execute a successor, unless another successor is already about to be executed.
func (d *daemon) replaceBy(next *successor) {
	select {
	case d.successor <- next:
		// Wait until this supervisor stops accepting commands, so that the client's next command reaches the successor.
		<-d.adminClosed
	default:
		next.program.Close()
	}
}

// byDescriptor returns a path that refers to the open file f, even if f has since been replaced on disk.
func byDescriptor(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }
