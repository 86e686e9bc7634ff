package supervisor

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/signer"
)

const (
	signerName         = "lbd-signer"
	signerStartTimeout = 10 * time.Second
	// A worker gets its next signer no sooner than signerPause after a start, or signerRetry after a failed one.
	signerPause, signerRetry = 2 * time.Second, time.Minute
)

// runSigner starts an lbd-signer whenever the worker asks for one, and ends the previous one. The signer ends with this
// supervisor, because the next one would not reap it. The worker signs by itself meanwhile.
func (sv *Supervisor) runSigner(w *worker) {
	stop := func() {}
	defer func() { stop() }()
	var next time.Time
	for {
		select {
		case <-w.signerWanted:
		case <-w.exited:
			return
		case <-sv.ctx.Done():
			return
		}
		if time.Now().Before(next) {
			continue
		}
		stop()
		ctx, cancel := context.WithCancel(sv.ctx)
		stop = cancel
		note, pause := "", signerPause
		if err := sv.startSigner(ctx, w); err != nil {
			stop()
			if sv.ctx.Err() != nil || w.conn.Failure() != nil {
				return
			}
			note, pause = "workers make RSA signatures by themselves, which is slower: "+err.Error(), signerRetry
		}
		sv.note(signerName, note)
		next = time.Now().Add(pause)
	}
}

// startSigner starts a signer that runs until ctx ends, and connects each of the worker's threads to it.
func (sv *Supervisor) startSigner(ctx context.Context, w *worker) error {
	var ours []int
	var theirs []*os.File
	defer func() {
		control.CloseAll(ours)
		for _, f := range theirs {
			f.Close()
		}
	}()
	for range w.set.threads {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return os.NewSyscallError("socketpair", err)
		}
		ours, theirs = append(ours, pair[0]), append(theirs, os.NewFile(uintptr(pair[1]), signerName))
		if err := unix.SetNonblock(pair[0], true); err != nil {
			return os.NewSyscallError("fcntl", err)
		}
	}
	if err := sv.spawnSigner(ctx, w, theirs); err != nil {
		return err
	}
	for thread, fd := range ours {
		if _, err := w.conn.Quick(ctx, control.OpSigner, thread, []int{fd}, nil); err != nil {
			return fmt.Errorf("connect worker %s to %s: %w", w.name(), signerName, err)
		}
	}
	return nil
}

// spawnSigner starts the process as the worker's user, and waits until it is confined.
func (sv *Supervisor) spawnSigner(ctx context.Context, w *worker, sockets []*os.File) error {
	binary, err := sv.openSigner()
	if err != nil {
		return err
	}
	defer binary.Close()
	output, writer, err := os.Pipe()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/fd/3")
	cmd.Args, cmd.Env, cmd.Dir = []string{signerName, "--sockets", strconv.Itoa(len(sockets))}, []string{}, "/"
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = writer, writer, append([]*os.File{binary}, sockets...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cpus := sv.cpusOf(w.set, w.index)
	err = privilege.Start(cmd, true, w.record.User, func() { bindThread(cpus) })
	writer.Close()
	if err != nil {
		output.Close()
		if errors.Is(err, fs.ErrNotExist) { // the binary is open, so the missing file is its dynamic loader
			return fmt.Errorf("%s needs glibc", binary.Name())
		}
		return fmt.Errorf("start %s: %w", binary.Name(), err)
	}
	firstLine := make(chan string, 1)
	sv.work.Go(func() { sv.runSignerOutput(cmd, output, firstLine) }) // unlike sv.run, this also reaps during Close
	select {
	case line := <-firstLine:
		if line != signer.Ready {
			return fmt.Errorf("%s did not start: %.200q", binary.Name(), line)
		}
		return nil
	case <-time.After(signerStartTimeout):
		return fmt.Errorf("%s did not start within %v", binary.Name(), signerStartTimeout)
	}
}

// openSigner opens the binary beside lbd's. It gets the private keys, so no other user may be able to replace it.
func (sv *Supervisor) openSigner() (*os.File, error) {
	dir := filepath.Dir(sv.options.Binary)
	binary, err := privilege.OpenBinary(filepath.Join(dir, signerName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is not in %s; install it there, or set workers.rsa_signer to false", signerName, dir)
	}
	return binary, err
}

// runSignerOutput passes on the first line of a signer's output, and logs the next one when the process has exited.
func (sv *Supervisor) runSignerOutput(cmd *exec.Cmd, output *os.File, firstLine chan<- string) {
	lines := bufio.NewReader(io.LimitReader(output, startLogSize))
	line, _ := lines.ReadString('\n') // an error means that the process has exited
	firstLine <- strings.TrimSpace(line)
	_ = cmd.Wait()
	rest, _ := lines.ReadString('\n')
	output.Close()
	if rest != "" {
		sv.options.Log.Warn("a signer exited", "pid", cmd.Process.Pid, "how", cmd.ProcessState.String(), "output", lastLines(rest))
	}
}
