package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	lanVIP, routedVIP  = lan.VIP, lan.RoutedVIP
	gateway            = lan.Gateway
	echoPort, sidePort = 82, 9000
	quietPort          = 8080

	objects = `
log: { access: "off" }
announce: { %[2]s }
listeners: { proxy: { bind: "%[1]s:80", protocol: tcp, pool: app }, web: { bind: "%[1]s:8080" } }
routes: [{ pool: side }]
services:
  nat: { bind: "%[1]s:81", forward: nat, pool: app }
  dsr: { bind: "%[1]s:82", forward: gue, pool: app }
  udp: { bind: "%[1]s:83", protocol: udp, forward: nat, pool: app }
pools:
  app: { backends: ["10.88.0.100:82"] }
  side: { check: { http: /healthz }, backends: ["10.88.0.100:9000"] }
  spare: { backends: ["10.88.0.100:%[3]d"] }
`

	// These are the settings of docs/guides/bgp.md.
	birdConfig = `
log stderr all;
router id 10.88.0.254;
protocol device { }
protocol bfd { }
protocol kernel { merge paths on; scan time 2; ipv4 { export all; }; }
protocol bgp nodes {
  debug { states };
  local 10.88.0.254 as 65000;
  neighbor range 10.88.0.0/24 as 65011;
  bfd %s;
  error wait time 1, 3;
  ipv4 { import all; export none; };
}
`
)

var nodes = []string{"edge-1", "edge-2", "edge-3", "edge-4", "edge-5"}

// site has the nodes and a backend on one switch, and a client behind a router.
type site struct {
	*lan.Site
	mode   string // see the flag -announce
	isTwin bool

	supervisors, workers map[string]int // process IDs by node
	cleanups             []func()
	rejected             atomic.Int32 // percentage of the side pool's requests
	edits                int          // counts the changes to the configuration
	outcome              outcome      // what the last fault caused
}

func (s *site) vip() string {
	if s.mode == "arp" {
		return lanVIP
	}
	return routedVIP
}

// build returns when the site serves. The caller finishes it, also after an error.
func (s *site) build(ctx context.Context) (err error) {
	prefix := "cirque-live"
	if s.isTwin {
		prefix = "cirque-twin"
	}
	s.supervisors, s.workers = map[string]int{}, map[string]int{}
	s.Site, err = lan.Build(lan.Plan{Name: prefix, LBD: *lbd, LBCtl: *lbctl, Logs: keptLogs, Nodes: len(nodes), Routed: true})
	if err != nil {
		return err
	}
	for _, add := range []func() error{s.routeVIP, s.addBackend, s.addDisk, s.startNodes} {
		if err := add(); err != nil {
			return err
		}
	}
	if err := rig.Until(ctx, patience, s.ready); err != nil {
		return err
	}
	rig.Sleep(ctx, 12*time.Second) // the rows settle
	if s.isTwin {
		return send(syscall.SIGSTOP, s.supervisors, nodes)
	}
	return nil
}

func (s *site) routeVIP() (err error) {
	switch {
	case s.mode == "arp":
		return nil
	case s.isTwin: // BIRD would react to the stopped supervisors, so the twin has static routes
		return s.Spread(netip.MustParseAddr(routedVIP), 1, 2, 3, 4, 5)
	}
	bfd, known := map[string]string{"bgp": "off", "bfd": "on"}[s.mode]
	if !known {
		return errors.New("-announce takes arp, bgp and bfd")
	}
	path := filepath.Join(s.Dir, "bird")
	if err := os.WriteFile(path+".conf", fmt.Appendf(nil, birdConfig, bfd), 0o644); err != nil {
		return err
	}
	_, err = rig.StartDaemon(s.Router.Command("bird", "-f", "-c", path+".conf", "-s", path+".ctl"), path+".log")
	return err
}

func (s *site) addBackend() error {
	host, err := s.AddBackend(100, s.vip())
	if err != nil {
		return err
	}
	stop, err := host.ServeEcho(netip.AddrPortFrom(netip.IPv4Unspecified(), echoPort))
	if err != nil {
		return err
	}
	side := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if rand.Int32N(100) < s.rejected.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})}
	s.cleanups = append(s.cleanups, stop, func() { side.Close() })
	return flows.Serve(host, fmt.Sprint(":", sidePort), side)
}

func (s *site) disk() string { return filepath.Join(s.Dir, "disk") }

// addDisk moves the data directories to a file system of their own, which a fault can freeze.
func (s *site) addDisk() error {
	image := s.disk() + ".img"
	err := errors.Join(os.Mkdir(s.disk(), 0o755), onHost("mkfs.ext4", "-q", image, "2G"), onHost("mount", "-o", "loop", image, s.disk()))
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, func() { _ = syscall.Unmount(s.disk(), syscall.MNT_DETACH) }) // Close reports a directory that stays
	for _, name := range nodes {
		data, home := filepath.Join(s.disk(), name), filepath.Join(s.Dir, name)
		err = errors.Join(err, os.Mkdir(data, 0o700), os.Mkdir(home, 0o755), os.Symlink(data, filepath.Join(home, "data")))
	}
	return err
}

func onHost(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %v: %w: %s", program, args, err, out)
	}
	return nil
}

// configure writes the files of all nodes.
func (s *site) configure() error {
	announce := "l2: { interfaces: [eth0] }"
	if s.mode != "arp" {
		announce = fmt.Sprintf("bgp: { as: 65011, peers: [{ address: %s, as: 65000, bfd: %t }] }", gateway, s.mode == "bfd")
	}
	return s.InstallAll(fmt.Sprintf(objects, s.vip(), announce, 1+s.edits))
}

func (s *site) startNodes() error {
	err := s.configure()
	for _, name := range nodes {
		err = errors.Join(err, s.start(name))
	}
	return err
}

func (s *site) start(name string) error {
	if err := s.PowerOn(name); err != nil {
		return err
	}
	s.supervisors[name] = s.Node(name).Supervisor.Process.Pid
	return nil
}

// ready returns nil when all nodes serve in the view of each one and of the router. It notes their workers.
func (s *site) ready() error {
	if err := s.Ready(); err != nil {
		return err
	}
	for _, name := range nodes {
		now, err := s.Node(name).Status()
		if err != nil {
			return err
		}
		if len(now.ReadyPIDs()) != 1 {
			return fmt.Errorf("%s has the workers %+v", name, now.Workers)
		}
		if err := s.Node(name).HasOneEpoch(); err != nil {
			return err
		}
		s.workers[name] = now.ReadyPIDs()[0]
	}
	route, err := s.Router.Command("ip", "route", "show", routedVIP).Output()
	if s.mode != "arp" && strings.Count(string(route), "via") != len(nodes) {
		return errors.Join(fmt.Errorf("the router has the route %q", route), err)
	}
	return nil
}

// countEvents adds the reactions of the supervisors to the outcome.
func (s *site) countEvents(since time.Time) error {
	if s.isTwin {
		return nil
	}
	for _, name := range nodes {
		var events []terms.Event
		body, err := s.Node(name).Request(http.MethodGet, "/v1/events", "")
		if err := errors.Join(err, json.Unmarshal(body, &events)); err != nil {
			return err
		}
		for _, e := range events {
			switch {
			case e.Time.Before(since):
			case e.Kind == "epoch.created":
				s.outcome.epochs++
			case e.Kind == "node.withdrawn":
				s.outcome.withdrawn = append(s.outcome.withdrawn, name)
			}
		}
	}
	return nil
}

func (s *site) finish(result error) error {
	if s.Site == nil {
		return result
	}
	for _, stop := range s.cleanups {
		stop()
	}
	return s.Finish(result)
}
