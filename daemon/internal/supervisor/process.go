package supervisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// phase is the stage in the life of a worker process.
type phase string

const (
	starting phase = "starting" // without a configuration
	ready    phase = "ready"    // may accept connections
	draining phase = "draining" // finishes its connections
)

// prepareTimeout limits how long a worker may take to build a small configuration.
const prepareTimeout = 20 * time.Second

// worker is a worker process from the supervisor's point of view.
type worker struct {
	set     *workerSet
	index   int
	pid     int
	socket  string
	started time.Time
	adopted bool
	record  workerRecord

	cmd       *exec.Cmd        // nil for an adopted worker
	pidfd     *os.File         // set only for an adopted worker
	goroutine *goroutineWorker // set instead of the two above for a worker in this process

	// flight is the mapped memory of the worker's flight recorder, or nil. Supervisor.mu guards this field until the
	// worker has exited.
	flight   []byte
	startLog *os.File // the worker's stderr until the worker is ready; nil if unavailable

	exited      chan struct{} // closed when the process has ended
	exitStatus  string        // valid once exited is closed
	startOutput string        // what the worker wrote before it was ready; valid once exited is closed
	handled     chan struct{} // closed when handleExit has finished

	stateChanged chan struct{} // signals runState to send the state
	signerWanted chan struct{} // signals runSigner

	// Guarded by Supervisor.mu.
	conn           *control.Conn
	version        string
	access         bool // the worker writes an access log
	phase          phase
	drain          drainRecord
	updated        chan struct{} // signals runFollow to send the configuration; nil unless lingering
	generation     uint64
	assigned       []control.SlotThread
	datagrams      map[netip.AddrPort]control.DatagramSockets // the worker's UDP sockets, by configured address
	lastReply      time.Time                                  // time of the last reply to a ping
	unresponsive   bool                                       // the last ping failed
	lag            lag
	stuck          []bool // for each thread, whether its event loop has stopped
	stateVersion   uint64 // version of the last state that the worker received
	ticketKeysHour int64  // the hour for which the worker has session ticket keys
	stats          stats.Stats
	baseline       *control.StatsReply // the report to which the worker's deltas refer
	finalStats     bool                // stats came from the worker's final message
	freshUntil     time.Time           // until then, runPing need not pull the stats
	detail         string
	signer         string // see api.Worker
}

// connect dials the control socket of a worker, and exchanges hello messages. ctx must have a deadline, which for a new
// worker includes the start of its process. The connection ends when the supervisor does.
func (sv *Supervisor) connect(ctx context.Context, w *worker) (*control.Conn, control.HelloReply, error) {
	var d net.Dialer
	u, err := d.DialContext(ctx, "unix", w.socket)
	if err != nil {
		return nil, control.HelloReply{}, err
	}
	c := control.NewConn(u.(*net.UnixConn))
	stop := context.AfterFunc(sv.ctx, c.Close)
	sv.run(func() {
		defer stop()
		c.RunReplies(func(msg control.Message) {
			sv.receiveRefusals(msg)
			sv.receiveFinalStats(w, msg)
		})
	})
	var h control.HelloReply
	if _, err := c.Call(ctx, control.OpHello, control.HelloRequest{Protocol: control.Protocol, Version: sv.options.Version},
		nil, &h); err != nil {
		c.Close()
		return nil, h, err
	}
	if !control.Supports(h.Protocol) {
		c.Close()
		return nil, h, fmt.Errorf("the worker %w %d of the control protocol (lbd %s), but this lbd uses %d",
			errForeign, h.Protocol, h.Version, control.Protocol)
	}
	if err := sv.sendTickets(ctx, w, c); err != nil {
		c.Close()
		return nil, h, err
	}
	sv.sendHeartbeatArray(ctx, w, c)
	if h.Unconfined != "" {
		sv.note("confinement", fmt.Sprintf("workers are not fully confined (%.200q): enable Landlock in the kernel (lsm=), "+
			"and permit the calls seccomp and landlock_*, in a unit by SystemCallFilter=", h.Unconfined))
	}
	return c, h, nil
}

// errForeign means that the worker speaks an unsupported version of the control protocol.
var errForeign = errors.New("uses version")

// prepareConfig tells the worker to build a configuration.
func (sv *Supervisor) prepareConfig(ctx context.Context, c *control.Conn, u *Update) error {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout+sv.launchSettings().StartTime+u.buildTime())
	defer cancel()
	_, err := c.Call(ctx, control.OpPrepare, u.packed, u.packed.FDs(), nil)
	return err
}

func commitConfig(ctx context.Context, c *control.Conn, generation uint64) error {
	_, err := c.Quick(ctx, control.OpCommit, control.CommitRequest{Generation: generation}, nil, nil)
	return err
}

// signal sends a signal to exactly this process, never to a later one with the same pid.
func (w *worker) signal(s syscall.Signal) {
	if w.goroutine != nil {
		select {
		case w.goroutine.signals <- s:
		default: // the worker has ended, and reads no more
		}
		return
	}
	if w.cmd != nil {
		_ = w.cmd.Process.Signal(s) // an error means that the process has ended
		return
	}
	if raw, err := w.pidfd.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), s, nil, 0) })
	}
}

// wait blocks until the process has exited, and returns its exit status.
func (w *worker) wait() string {
	if w.goroutine != nil {
		return <-w.goroutine.status
	}
	if w.cmd != nil {
		_ = w.cmd.Wait()
		return w.cmd.ProcessState.String()
	}
	for {
		fds := []unix.PollFd{{Fd: int32(w.pidfd.Fd()), Events: unix.POLLIN}}
		if n, err := unix.Poll(fds, -1); n > 0 || (err != nil && err != unix.EINTR) {
			return reap(w.pid)
		}
	}
}

// reap returns an adopted worker's exit status, or just "exited" if the worker is not a child of this process. An
// adopted worker can be a child after an upgrade, because the old supervisor becomes the new one through exec.
func reap(pid int) string {
	var status unix.WaitStatus
	if n, err := unix.Wait4(pid, &status, unix.WNOHANG, nil); err != nil || n != pid {
		return "exited"
	}
	if status.Signaled() {
		return "signal: " + status.Signal().String()
	}
	return fmt.Sprintf("exit status %d", status.ExitStatus())
}

// isExiting reports whether a process has been killed or has begun to exit. While one of its threads waits for a hanging
// disk, it keeps its sockets, and nobody is told of its end.
func isExiting(pid int) bool {
	const flags, pending = 9, 31                         // the numbers of fields in proc_pid_stat(5)
	const exiting, killed = 0x4, 1 << (unix.SIGKILL - 1) // PF_EXITING, and a bit in the set of signals
	stat := readStat(pid)
	has := func(field int, bit uint64) bool {
		bits, _ := strconv.ParseUint(stat.field(field), 10, 64)
		return bits&bit != 0
	}
	return has(flags, exiting) || has(pending, uint64(killed))
}

// processStat holds the fields of /proc/PID/stat that follow the name. It is empty if /proc does not show the process.
type processStat []string

func readStat(pid int) processStat {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])) // the name may contain any byte
}

// field returns the field with this number in proc_pid_stat(5), or "".
func (s processStat) field(number int) string {
	const first = 3 // the state
	if number-first >= len(s) {
		return ""
	}
	return s[number-first]
}

func (w *worker) gone() bool {
	select {
	case <-w.exited:
		return true
	default:
		return false
	}
}

// failedStart explains why a new worker did not become ready. The explanation prefers the worker's exit status and
// output, which are more useful than the connection error.
func (w *worker) failedStart(err error) error {
	if errors.Is(err, errForeign) {
		// Report the version mismatch, not the exit status. The worker exits only because the supervisor disconnects.
		return fmt.Errorf("worker %s: %w", w.name(), err)
	}
	select {
	case <-w.exited:
		if w.startOutput == "" {
			return fmt.Errorf("worker %s exited during its start (%s) without a message", w.name(), w.exitStatus)
		}
		return fmt.Errorf("worker %s exited during its start (%s): %s", w.name(), w.exitStatus, lastLines(w.startOutput))
	case <-time.After(200 * time.Millisecond): // the connection closes slightly before the process exits
	}
	if text := startOutput(w.startLog); text != "" {
		return fmt.Errorf("worker %s (pid %d): %w; its last output: %s", w.name(), w.pid, err, lastLines(text))
	}
	return fmt.Errorf("worker %s (pid %d): %w", w.name(), w.pid, err)
}

func (w *worker) name() string { return fmt.Sprintf("%d.%d", w.set.number, w.index) }

// readiness returns which of the worker's threads can be given slots. The caller holds Supervisor.mu.
func (w *worker) readiness() readiness {
	if w == nil || w.phase != ready || w.unresponsive || w.gone() {
		return readiness{}
	}
	return readiness{true, w.stuck}
}

func (w *worker) info() api.Worker {
	i := api.Worker{
		Name: w.name(), PID: w.pid, State: string(w.phase), Generation: w.generation, Connections: w.stats.Connections, Slots: []int{},
		Version: w.version, Since: w.started, Adopted: w.adopted, Detail: w.detail, Lagging: w.lag.isLagging && w.phase == ready,
		RSASigner: w.signer,
	}
	for _, g := range w.assigned {
		i.Slots = append(i.Slots, g.Slot)
	}
	slices.Sort(i.Slots)
	for _, s := range w.datagrams {
		if i.QUICSockets == nil {
			i.QUICSockets = map[string][]uint16{}
		}
		i.QUICSockets[s.Listener] = s.Numbers
	}
	switch {
	case w.phase == draining && w.stats.Handover.OnlyLingers():
		i.State, i.Detail = "lingering", "until "+w.drain.End.UTC().Format(time.RFC3339)
	case w.phase != ready:
	case w.gone():
		i.State = "down"
	case w.unresponsive || slices.Contains(w.stuck, true):
		i.State = "stuck"
	}
	return i
}
