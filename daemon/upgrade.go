package daemon

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/words"
)

// preflightTimeout bounds how long a binary may take to describe itself.
const preflightTimeout = 10 * time.Second

// preflightReply describes a binary to the supervisor that it would replace. The command
// and the meaning of these fields are the same in every version.
type preflightReply struct {
	Version  string `json:"version"`
	Handover int    `json:"handover"`
	Control  int    `json:"control"`        // oldest version of the control protocol
	Newest   int    `json:"control_newest"` // 0: the same
	Cache    int    `json:"cache"`
}

// newPreflight returns the command that the running supervisor executes with the next
// binary.
func newPreflight() *cobra.Command {
	c := &cobra.Command{Use: "preflight", Hidden: true, Args: usage(cobra.NoArgs)}
	file := configFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		text, err := os.ReadFile(*file)
		if err != nil {
			return err
		}
		config, err := parse(*file, text)
		if err != nil {
			return err
		}
		if _, err := clusterKeys(config, *file); err != nil {
			return err
		}
		return json.NewEncoder(c.OutOrStdout()).Encode(preflightReply{thisVersion(), handoverVersion, control.OldestProtocol, control.Protocol, proxy.CacheLayout})
	}
	return c
}

// preflight returns the reason why a binary cannot replace this supervisor, or nil.
func (d *daemon) preflight(ctx context.Context, program *os.File) error {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	c := exec.CommandContext(ctx, "/proc/self/fd/3", "preflight", "-c", d.file)
	c.ExtraFiles = []*os.File{program} // descriptor 3 of the child; the interpreter of a script also reads it
	// After the time limit, the child processes of the binary must end as well, because
	// they can hold its output open.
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
	var reply preflightReply
	if err := json.Unmarshal(out.Bytes(), &reply); err != nil {
		return errors.New("the binary is not an lbd that supports upgrades")
	}
	newest := max(reply.Control, reply.Newest)
	if reply.Handover != handoverVersion || control.Protocol < reply.Control || control.Protocol > newest {
		return fmt.Errorf("lbd %s uses %w %d of the handover and %d of the control protocol; the running lbd uses %d and %d",
			reply.Version, errVersions, reply.Handover, newest, handoverVersion, control.Protocol)
	}
	if reply.Cache != proxy.CacheLayout {
		d.log.Warn("the cache is empty after the upgrade, because the new lbd stores responses in another way", "version", reply.Version)
		d.supervisor.EmptyCache()
	}
	return nil
}

// outputError is the error of a binary with its output, which can quote the configuration.
type outputError struct {
	error
	text string
}

func (w *outputError) Error() string { return w.error.Error() + ": " + w.text }

// Public returns the error without the output.
func (w *outputError) Public() string { return w.error.Error() }

func (w *outputError) Unwrap() error { return w.error }

// errVersions reports a binary with another handover or control protocol.
var errVersions = errors.New("version")

// firstLines returns the first 8 lines and at most 1000 bytes of a text.
func firstLines(text string) string {
	lines := strings.SplitN(strings.TrimSpace(text), "\n", 9)
	text = strings.Join(lines[:min(len(lines), 8)], "\n")
	return text[:min(len(text), 1000)]
}

// upgrade checks the binary, replaces the workers, and lets serve replace the supervisor.
func (d *daemon) upgrade(ctx context.Context, binary string, a api.ChangeOptions) error {
	if err := d.awaitHandover(ctx); err != nil {
		return err
	}
	if err := d.node.CheckDisk(); err != nil {
		return err
	}
	path := cmp.Or(binary, d.binary)
	program, err := privilege.OpenBinary(path)
	if err == nil {
		err = d.preflight(ctx, program)
	}
	if err != nil {
		program.Close()
		d.node.Note(lb.Event{Time: time.Now(), Kind: "node.upgrade-failed", Subject: d.config.Node.Name, Detail: fmt.Sprintf("%s cannot be used: %s", path, api.Public(err))})
		return &node.Error{Kind: node.NotReady, Text: fmt.Sprintf("the upgrade failed and the old workers keep serving: %s cannot be used: %v", path, err), Err: err}
	}
	if err := d.node.Upgrade(ctx, byDescriptor(program), a); err != nil {
		program.Close()
		return err
	}
	d.replaceBy(&successor{program: program})
	return nil
}

// upgradeAwaits returns what the upgrade that has started this supervisor still waits for, or "".
func (d *daemon) upgradeAwaits() string {
	if what := d.awaits.Load(); what != nil {
		return *what
	}
	if d.handover != nil {
		return "the new supervisor is starting"
	}
	return ""
}

// awaitPeers asks the peers, less and less often, until they see this node serve. Only then is it safe to upgrade the next one.
func (d *daemon) awaitPeers(ctx context.Context) {
	const firstPause, maxPause = 50 * time.Millisecond, 2 * time.Second
	for pause := firstPause; d.cluster != nil; pause = min(2*pause, maxPause) {
		unaware := d.cluster.UnawarePeers(ctx)
		if len(unaware) == 0 {
			break
		}
		d.awaits.Store(new("the node does not serve yet in the view of " + words.SomeOf(unaware)))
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
	reload  *pendingReload // nil: an upgrade
}

// replaceBy lets serve execute a successor, unless another one is about to be executed.
func (d *daemon) replaceBy(next *successor) {
	select {
	case d.successor <- next:
		<-d.adminClosed // so the next command of the client reaches the successor
	default:
		next.program.Close()
	}
}

// byDescriptor returns a path to an open file that is valid even if another file has its
// name.
func byDescriptor(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }
