package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// stack is the software of an edge node. Its commands run on the node, in its directory.
type stack struct {
	name    string
	files   map[string]string
	start   []string // programs that stay
	drain   string   // takes the node out of service
	restore []string // programs that drain has ended
	upgrade string   // to another version, as its manual describes
	next    []string // programs that upgrade has ended
}

// keepalived moves the VIP to another node when the active one fails or keepalived ends.
const keepalived = "keepalived -n -P -f {dir}/keepalived.conf -p {dir}/keepalived.pid -r {dir}/vrrp.pid"

const keepalivedConfig = `
global_defs { router_id {name} }
vrrp_instance edge {
  state BACKUP
  nopreempt
  interface eth0
  virtual_router_id 51
  priority {priority}
  advert_int 1
  virtual_ipaddress { 10.88.0.50/32 }
}
`

// haproxyConfig and caddyConfig describe the same site as serve.
const haproxyConfig = `
global
  stats socket {dir}/haproxy.sock level admin expose-fd listeners
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
frontend web
  bind :80
  default_backend origin
backend origin
  server origin 10.88.0.100:8080
`

const caddyConfig = `
{
  admin unix/{dir}/caddy.sock
  auto_https off
  grace_period 30s
}
:80 {
  reverse_proxy 10.88.0.100:8080
}
`

const (
	haproxy = "haproxy -W -f {dir}/haproxy.cfg -p {dir}/haproxy.pid"
	caddy   = "caddy run --config {dir}/Caddyfile --adapter caddyfile --pidfile {dir}/caddy.pid"
	// stopVRRP announces the end of keepalived, so that another node takes the VIP at once.
	stopVRRP = "kill $(cat {dir}/keepalived.pid)"
)

var stacks = []stack{
	{name: "lbd"},
	{
		name:  "keepalived and HAProxy",
		files: map[string]string{"keepalived.conf": keepalivedConfig, "haproxy.cfg": haproxyConfig},
		start: []string{haproxy, keepalived}, drain: stopVRRP, restore: []string{keepalived},
		upgrade: "kill -USR2 $(cat {dir}/haproxy.pid)", // the master executes the new binary
	},
	{
		name:  "keepalived and Caddy",
		files: map[string]string{"keepalived.conf": keepalivedConfig, "Caddyfile": caddyConfig},
		start: []string{caddy, keepalived}, drain: stopVRRP, restore: []string{keepalived},
		upgrade: "pid=$(cat {dir}/caddy.pid); kill $pid; while kill -0 $pid 2>/dev/null; do sleep 0.05; done", next: []string{caddy},
	},
}

// compare runs the same events with each stack, and prints a table.
func compare(ctx context.Context, plan lan.Plan) error {
	// The table is printed in one piece, because each run prints lines of its own.
	table := "| lost connections, refused ones, longest time without a response | the active node dies | it drains | " +
		"all nodes are upgraded |\n|---|---|---|---|\n"
	var errs []error
	for i := range stacks {
		var results []string
		err := visit(plan, func(s *site) (err error) { results, err = stacks[i].measure(ctx, s); return err })
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", stacks[i].name, err))
		}
		table += fmt.Sprintf("| %s | %s |\n", stacks[i].name, strings.Join(results, " | "))
	}
	fmt.Print(table)
	return errors.Join(errs...)
}

// measure runs the events with one stack.
func (k *stack) measure(ctx context.Context, s *site) (results []string, err error) {
	if err := k.begin(ctx, s); err != nil {
		return nil, err
	}
	l := s.startLoad("")
	defer l.Stop()
	if err := l.Await(ctx, startTime, 1); err != nil {
		return nil, err
	}
	for _, event := range []func(context.Context, *site) (repair func() error, err error){k.kill, k.drainActive, k.upgradeAll} {
		l.end()
		repair, err := event(ctx, s)
		if err != nil {
			return results, err
		}
		time.Sleep(patience + time.Second) // lost connections time out
		report := l.Take()
		silent, lost := report.Silence, l.byNode(report)
		refused := lost[rejected]
		delete(lost, rejected)
		total := 0
		for _, n := range lost {
			total += n
		}
		results = append(results, fmt.Sprintf("%d lost, %d refused, %s", total, refused, silent.Round(100*time.Millisecond)))
		if err := errors.Join(repair(), rig.Until(ctx, startTime, func() error { return k.ready(s) })); err != nil {
			return results, err
		}
	}
	return results, nil
}

// begin starts the stack on all nodes.
func (k *stack) begin(ctx context.Context, s *site) error {
	if k.start == nil {
		return errors.Join(s.start(ctx), s.serve(ctx))
	}
	for i, n := range s.nodes {
		in := strings.NewReplacer("{dir}", n.lbd.Dir, "{name}", n.name, "{priority}", fmt.Sprint(100+i))
		if err := os.Mkdir(n.lbd.Dir, 0o755); err != nil {
			return err
		}
		for name, text := range k.files {
			if err := os.WriteFile(filepath.Join(n.lbd.Dir, name), []byte(in.Replace(text)), 0o600); err != nil {
				return err
			}
		}
		if err := n.launch(k.start); err != nil {
			return err
		}
	}
	return rig.Until(ctx, startTime, func() error { return k.ready(s) })
}

// launch starts programs that stay.
func (n *node) launch(programs []string) error {
	for _, line := range programs {

		c := n.Command("sh", "-c", "exec "+strings.ReplaceAll(line, "{dir}", n.lbd.Dir))
		c.Env = append(os.Environ(), "HOME="+n.lbd.Dir)
		if _, err := rig.StartDaemon(c, n.lbd.Log); err != nil {
			return err
		}
	}
	return nil
}

// shell runs a command to its end.
func (n *node) shell(line string) error {
	if out, err := n.Command("sh", "-c", strings.ReplaceAll(line, "{dir}", n.lbd.Dir)).CombinedOutput(); err != nil {
		return fmt.Errorf("%s on %s: %w: %s", line, n.name, err, out)
	}
	return nil
}

// ready returns nil if all nodes can serve, and one of them is active.
func (k *stack) ready(s *site) error {
	if k.start == nil {
		return s.ready()
	}
	for _, n := range s.nodes {
		if err := n.shell("ss -Hltn 'sport = :80' | grep -q . && kill -0 $(cat {dir}/keepalived.pid)"); err != nil {
			return err
		}
	}
	_, err := k.active(s)
	return err
}

// active returns the node that gets the packets for the VIP.
func (k *stack) active(s *site) (*node, error) {
	if k.start == nil {
		return s.owner()
	}
	var found []*node
	for _, n := range s.nodes {
		if n.shell("ip -o address show dev eth0 | grep -q "+s.vip) == nil {
			found = append(found, n)
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("%d nodes have the VIP", len(found))
	}
	return found[0], nil
}

// kill ends the active node, as a power failure does.
func (k *stack) kill(_ context.Context, s *site) (repair func() error, err error) {
	n, err := k.active(s)
	if err != nil {
		return nil, err
	}
	return func() error {
		if k.start == nil {
			return s.PowerOn(n.name)
		}
		err := lan.Command(s.Bridge, "ip", "link set %s up", n.name)
		// A host that starts again has no VIP, but keepalived may have been killed before it removed it.
		return errors.Join(err, n.shell("ip address del "+s.vip+"/32 dev eth0 2>/dev/null || true"), n.launch(k.start))
	}, s.PowerOff(n.name)
}

// drainActive takes the active node out of service.
func (k *stack) drainActive(_ context.Context, s *site) (repair func() error, err error) {
	n, err := k.active(s)
	if err != nil {
		return nil, err
	}
	if k.start == nil {
		return func() error { return n.lbd.Ctl("node", "undrain") }, n.lbd.Ctl("node", "drain", "--wait")
	}
	return func() error { return n.launch(k.restore) }, n.shell(k.drain)
}

// upgradeAll upgrades one node after the other.
func (k *stack) upgradeAll(_ context.Context, s *site) (repair func() error, err error) {
	for _, n := range s.nodes {
		if k.start == nil {
			err = n.lbd.Ctl("upgrade", "--wait")
		} else {
			err = errors.Join(n.shell(k.upgrade), n.launch(k.next))
		}
		if err != nil {
			return nil, err
		}
		time.Sleep(time.Second)
	}
	return func() error { return nil }, nil
}
