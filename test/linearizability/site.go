package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	originHost    = 100
	originNetwork = "10.128.0.0/9"   // the origin has all these addresses, so every added backend gets requests
	firstBackend  = "10.88.0.100:80" // no client removes it
	etcdMembers   = 3

	settings = `
node: { name: %[1]s, address: %[3]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
fastpath: { mode: "off" }
log: { access: "off" }
drain: { timeout: 5s }
cluster: { bind: "%[3]s:7946", join: [%[4]s], key_file: %[2]s/../key%[5]s }
`
)

// site has the nodes, the members of an external etcd, and one host for the origin and the HTTP clients.
type site struct {
	*lan.LAN
	nodes, etcd []*host
	origin      *l4test.Namespace
	server      *http.Server
}

// host is a node or a member of etcd.
type host struct {
	*l4test.Namespace
	name, address, dir string
	// life is the time since which a node must respond to every request; nil: it need not.
	life atomic.Pointer[time.Time]
}

func objects(backends []string) string {
	text := "listeners: { web: { bind: \":8080\" } }\nroutes: [{ pool: app }]\npools:\n  app:\n    backends:\n"
	for _, address := range append([]string{firstBackend}, backends...) {
		text += fmt.Sprintf("      - %q\n", address)
	}
	return text
}

// newSite builds the network and installs the nodes. The caller closes the site, also after an error.
func newSite(o options) (s *site, err error) {
	respond := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, response) }
	s = &site{server: &http.Server{Handler: http.HandlerFunc(respond)}}
	s.LAN, err = lan.New("cirque-linear", filepath.Join(o.bin, "lbd"), filepath.Join(o.bin, "lbctl"))
	if err != nil {
		return s, err
	}
	if err := s.addOrigin(); err != nil {
		return s, err
	}
	store := ""
	if o.etcd {
		s.etcd, err = s.addHosts("etcd", 20, etcdMembers)
		if err != nil {
			return s, err
		}
		store = ", store: { url: [" + list(s.etcd, `"http://%[2]s:2379"`) + "] }"
	}
	s.nodes, err = s.addHosts("n", 0, o.nodes)
	if err != nil {
		return s, err
	}
	err = os.WriteFile(filepath.Join(s.Dir, "key"), []byte(cluster.NewKey().String()+"\n"), 0o600)
	for _, n := range s.nodes {
		text := fmt.Sprintf(settings, n.name, n.dir, n.address, list(s.nodes, `"%[2]s:7946"`), store)
		err = errors.Join(err, s.Node(n.name).Configure(text))
	}
	return s, err
}

// list formats the name and the address of each host, separated by commas.
func list(hosts []*host, format string) string {
	var all []string
	for _, h := range hosts {
		all = append(all, fmt.Sprintf(format, h.name, h.address))
	}
	return strings.Join(all, ",")
}

func (s *site) addOrigin() (err error) {
	s.origin, err = s.Join("origin", originHost)
	if err != nil {
		return err
	}
	return errors.Join(lan.Command(s.origin, "ip", "route add local %s dev lo", originNetwork), s.origin.Do(func() error {
		l, err := net.Listen("tcp", ":80")
		if err == nil {
			go func() { _ = s.server.Serve(l) }() // ends with close
		}
		return err
	}))
}

func (s *site) addHosts(prefix string, offset, count int) (all []*host, err error) {
	for i := 1; i <= count; i++ {
		h := &host{name: fmt.Sprint(prefix, i), address: fmt.Sprint("10.88.0.", offset+i)}
		h.dir = filepath.Join(s.Dir, h.name)
		h.Namespace, err = s.Join(h.name, offset+i)
		if err != nil {
			return nil, err
		}
		err = errors.Join(os.Mkdir(h.dir, 0o755), lan.Command(h.Namespace, "ip", "route add %s via 10.88.0.%d", originNetwork, originHost))
		all = append(all, h)
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (s *site) hosts() []*host { return slices.Concat(s.nodes, s.etcd) }

// start brings up the cluster, and begins the history with a read.
func (s *site) start(ctx context.Context, h *history) error {
	for _, one := range s.hosts() {
		if err := s.powerOn(one); err != nil {
			return err
		}
	}
	first := s.nodes[0].name
	err := until(ctx, func() error {
		status, err := s.Node(first).Status()
		if err != nil || len(status.Nodes) < len(s.nodes) {
			return errors.Join(fmt.Errorf("%s has met %d nodes", first, len(status.Nodes)), err)
		}
		file := filepath.Join(s.Dir, "objects.yaml")
		if err := errors.Join(os.WriteFile(file, []byte(objects(nil)), 0o644), s.Node(first).Ctl("config", "adopt")); err != nil {
			return err
		}
		return s.Node(first).Ctl("config", "apply", "-f", file)
	})
	if err != nil {
		return fmt.Errorf("configure the cluster: %w", err)
	}
	if err := s.awaitHealth(ctx); err != nil {
		return err
	}
	return s.agree(ctx, h)
}

func (s *site) powerOn(h *host) error {
	if !slices.Contains(s.etcd, h) {
		return s.PowerOn(h.name)
	}
	clients, peers := "http://"+h.address+":2379", "http://"+h.address+":2380"
	_, err := rig.StartDaemon(h.Command("etcd", "--name", h.name, "--data-dir", h.dataDir(), "--auto-compaction-retention", "5m",
		"--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls",
		peers, "--initial-advertise-peer-urls", peers,
		"--initial-cluster", list(s.etcd, "%s=http://%s:2380")), filepath.Join(s.Dir, h.name+".log"))
	return errors.Join(err, s.Hosts.SetLinks(s.Bridge, h.name, "up"))
}

// powerOff ends all processes of a host, and removes run_dir like a reboot.
func (s *site) powerOff(h *host) error {
	h.life.Store(nil)
	err := s.PowerOff(h.name)
	for deadline := time.Now().Add(patience); len(lan.Processes(h.Namespace)) > 0 && time.Now().Before(deadline); {
		lan.KillProcesses(h.Namespace) // a busy machine needs longer than PowerOff waits
	}
	s.keepStoreLog(h)
	return errors.Join(err, os.RemoveAll(filepath.Join(h.dir, "run")))
}

// keepStoreLog moves the output of lbd-store from run_dir to the other logs.
func (s *site) keepStoreLog(h *host) {
	logs, _ := filepath.Glob(filepath.Join(h.dir, "run", "store.log*"))
	for i, file := range logs {
		name := fmt.Sprintf("%s-store-%s-%d.log", h.name, time.Now().Format("150405"), i)
		_ = os.Rename(file, filepath.Join(s.Dir, name)) // only for diagnosis
	}
}

// awaitHealth returns when every node serves, and none reports a problem.
func (s *site) awaitHealth(ctx context.Context) error {
	client := s.httpClient()
	for _, n := range s.nodes {
		if err := until(ctx, func() error { return request(client, n, true) }); err != nil {
			return fmt.Errorf("%s does not serve: %w", n.name, err)
		}
		n.life.CompareAndSwap(nil, new(time.Now()))
	}
	for _, n := range s.nodes {
		if err := until(ctx, func() error { return s.healthy(n) }); err != nil {
			return err
		}
	}
	return nil
}

// healthy also requires the voters that the next fault may need.
func (s *site) healthy(n *host) error {
	status, err := s.Node(n.name).Status()
	if err != nil || len(status.Problems) > 0 {
		return errors.Join(fmt.Errorf("%s has the problems %v", n.name, status.Problems), err)
	}
	if s.etcd != nil {
		return nil
	}
	if status.Store == nil {
		return fmt.Errorf("%s reports no store", n.name)
	}
	voters := 0
	for _, m := range status.Store.Members {
		if m.Alive && !m.Learner {
			voters++
		}
	}
	if voters < min(3, len(s.nodes)) {
		return fmt.Errorf("%s reports %d live voters", n.name, voters)
	}
	return nil
}

// until repeats a check until it succeeds, within patience. Most checks start lbctl, so it pauses after a failure.
func until(ctx context.Context, check func() error) error {
	return rig.Until(ctx, patience, func() (err error) {
		if err = check(); err != nil {
			time.Sleep(afterFailure)
		}
		return err
	})
}

// agree adds a read on every node to the history, and checks that each runs the backends of its read.
func (s *site) agree(ctx context.Context, h *history) error {
	for _, n := range s.nodes {
		c := client{site: s, node: n, history: h}
		err := until(ctx, func() error {
			op := c.read()
			if op.Outcome != done {
				return fmt.Errorf("%s cannot read the configuration: %s", n.name, op.Error)
			}
			out, err := s.Node(n.name).CtlOutput("backend", "list", "-o", "name")
			if running := slices.Sorted(slices.Values(addresses.FindAllString(string(out), -1))); err == nil &&
				!slices.Equal(running, op.Backends) {
				return fmt.Errorf("%s runs %v, but its document has %v", n.name, running, op.Backends)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *site) keepLogs(dir string) error {
	for _, n := range s.nodes {
		s.keepStoreLog(n)
		if status, _ := s.Node(n.name).CtlOutput("status", "-o", "json"); len(status) > 0 { // problems set the exit code
			_ = os.WriteFile(filepath.Join(s.Dir, n.name+"-status.log"), status, 0o644) // only for diagnosis
		}
	}
	return rig.CopyLogs(dir, s.Dir)
}

func (s *site) close() error { return errors.Join(s.server.Close(), s.Close()) }
