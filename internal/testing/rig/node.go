package rig

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A Node is one installation of lbd, which a suite operates as an operator would. Its methods may be called concurrently,
// except for Start.
type Node struct {
	Binary  string // lbd
	LBCtl   string
	Dir     string        // the configuration must set node.run_dir to Dir/run
	File    string        // the configuration
	Log     string        // receives the output of all starts
	Host    Host          // nil: the network namespace of this process
	Timeout time.Duration // limits each command, request and wait

	Supervisor *Daemon // the process that Start launched last
}

// A Host runs programs in its network namespace, as l4test.Namespace does.
type Host interface {
	Command(program string, args ...string) *exec.Cmd
}

// NewNode describes a node with the configuration dir/lbd.yaml, the log dir.log, the lbctl beside its binary, and a timeout
// of a minute. It creates nothing.
func NewNode(binary, dir string) *Node {
	return &Node{Binary: binary, LBCtl: filepath.Dir(binary) + "/lbctl",
		Dir: dir, File: filepath.Join(dir, "lbd.yaml"), Log: dir + ".log", Timeout: startTime}
}

// Install copies a binary for workers without privileges, which often cannot read the checkout. Like a package manager,
// it can replace a binary that is running.
func Install(to, from string) error {
	if err := testenv.CopyProgram(from, to+".new"); err != nil {
		return fmt.Errorf("%w (run make build first)", err)
	}
	return os.Rename(to+".new", to)
}

// Configure writes the configuration. A running node reads it at the next reload.
func (n *Node) Configure(text string) error {
	return errors.Join(os.MkdirAll(n.Dir, 0o755), os.WriteFile(n.File, []byte(text), 0o644))
}

// Start starts a supervisor, which adopts the workers of an earlier one. It does not wait for them: see AwaitReady.
func (n *Node) Start() error {
	command := exec.Command
	if n.Host != nil {
		command = n.Host.Command
	}
	started, err := StartDaemon(command(n.Binary, "run", "-c", n.File), n.Log)
	if err == nil {
		n.Supervisor = started
	}
	return err
}

// Socket returns the path of the admin socket, which is reachable from every network namespace.
func (n *Node) Socket() string { return filepath.Join(n.Dir, "run", "lbd.sock") }

// Ctl runs lbctl. The error has its output.
func (n *Node) Ctl(args ...string) error {
	_, err := n.CtlOutput(args...)
	return err
}

// CtlOutput is Ctl, and returns the standard output.
func (n *Node) CtlOutput(args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), n.Timeout)
	defer cancel()
	var stderr bytes.Buffer
	c := n.CtlCommand(ctx, args...)
	c.Stderr = &stderr
	out, err := c.Output()
	if err != nil {
		return out, fmt.Errorf("lbctl %s on %s: %w: %s%s",
			strings.Join(args, " "), filepath.Base(n.Dir), cmp.Or(ctx.Err(), err), out, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// CtlCommand prepares lbctl, for callers that need its input or its exit code. Only ctx bounds it.
func (n *Node) CtlCommand(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, n.LBCtl, append([]string{"--addr", n.Socket()}, args...)...)
}

// Status is the output of `lbctl status -o json`.
type Status struct{ admin.Status }

// Status requests the status. It starts no lbctl, because suites poll it while they measure.
func (n *Node) Status() (Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), n.Timeout)
	defer cancel()
	s, err := admin.Dial(n.Socket()).Status(ctx)
	return Status{s}, err
}

// ReadyWorkers lists the workers that accept new connections.
func (s Status) ReadyWorkers() []api.Worker {
	return slices.DeleteFunc(slices.Clone(s.Workers), func(w api.Worker) bool { return w.State != "ready" })
}

// ReadyPIDs lists the processes of ReadyWorkers.
func (s Status) ReadyPIDs() (pids []int) {
	for _, w := range s.ReadyWorkers() {
		pids = append(pids, w.PID)
	}
	return pids
}

// AllServe reports whether the cluster has this number of nodes, and each one serves.
func (s Status) AllServe(nodes int) bool {
	return len(s.Nodes) == nodes && !slices.ContainsFunc(s.Nodes, func(n admin.Node) bool { return n.State != "serving" })
}

// Request sends a request with a JSON body to the admin API, and returns the body of the response. Unlike lbctl it never
// retries. A status other than 2xx is an error.
func (n *Node) Request(method, path, body string) ([]byte, error) {
	r, err := http.NewRequest(method, "http://lbd"+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/json")
	client := http.Client{Timeout: n.Timeout, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", n.Socket())
		}}}
	res, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if res.StatusCode/100 != 2 {
		return nil, fmt.Errorf("%s: %s: %s", path, res.Status, text)
	}
	return text, err
}

// Change is Request for a POST whose response does not matter.
func (n *Node) Change(path, body string) error {
	_, err := n.Request(http.MethodPost, path, body)
	return err
}

// Metrics returns the page for Prometheus.
func (n *Node) Metrics() ([]byte, error) { return n.Request(http.MethodGet, "/metrics", "") }

// HasOneEpoch returns nil if the rows of the node have no previous owners, to which it would forward unknown segments.
func (n *Node) HasOneEpoch() error {
	page, err := n.Metrics()
	if err == nil && !bytes.Contains(page, []byte("\nlbd_cluster_epochs 1\n")) {
		return errors.New("the node keeps earlier epochs")
	}
	return err
}

// BeginUpgrade upgrades to a binary, and returns while the old workers may still run. lbd rejects a build with other formats.
func (n *Node) BeginUpgrade(binary string) error {
	binary, err := filepath.Abs(binary)
	if err != nil {
		return err
	}
	return n.Change("/v1/upgrade", fmt.Sprintf(`{"binary":%q}`, binary))
}

// Upgrade is BeginUpgrade, and waits until only the new workers are left.
func (n *Node) Upgrade(binary string, workers int) error {
	if err := n.BeginUpgrade(binary); err != nil {
		return err
	}
	return n.AwaitReady(workers)
}

// ReplaceWorker kills one of the workers with KillWorker, and waits until another one is ready.
func (n *Node) ReplaceWorker(index, workers int, lost func(ports map[uint16]bool)) error {
	s, err := n.Status()
	if err != nil {
		return err
	}
	pids := s.ReadyPIDs()
	if len(pids) == 0 {
		return fmt.Errorf("no worker to kill among %+v", s.Workers)
	}
	victim := pids[index%len(pids)]
	if err := KillWorker(victim, lost); err != nil {
		return fmt.Errorf("kill worker %d: %w", victim, err)
	}
	return n.AwaitReady(workers, victim)
}

// AwaitReady waits until the node has exactly this number of workers, all are ready, and none is one of the old processes.
func (n *Node) AwaitReady(workers int, old ...int) (err error) {
	var s Status
	isOld := func(pid int) bool { return slices.Contains(old, pid) }
	if poll.Until(n.Timeout, 20*time.Millisecond, func() bool {
		s, err = n.Status()
		return err == nil && len(s.Workers) == workers && len(s.ReadyPIDs()) == workers && !slices.ContainsFunc(s.ReadyPIDs(), isOld)
	}) {
		return nil
	}
	return errors.Join(fmt.Errorf("wait for %d ready workers: after %v, lbd has %+v", workers, n.Timeout, s.Workers), err)
}
