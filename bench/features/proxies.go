package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Each proxy has the feature under test at {h2}, and responds at {port} with its current generation.
// A reload changes that text, so that its end is visible. Traefik and Envoy replace
// only changed parts, so their configurations of features contain it as well.
const (
	lbdFrame = `{cluster}
listeners:
  generation: { bind: "127.0.0.1:{port}" }
  web: { bind: "127.0.0.1:{h2}"{listener} }
routes:
  - { match: { listener: generation }, respond: { status: 200, headers: { generation: generation-0 } } }`
	haproxyFrame = `
frontend generation
  bind 127.0.0.1:{port}
  http-request return content-type text/plain string ok hdr generation generation-0
frontend web
  bind 127.0.0.1:{h2}`
	nginxFrame   = `server { listen 127.0.0.1:{port}; add_header generation generation-0; return 200; }`
	traefikFrame = `# --entrypoints.generation.address=127.0.0.1:{port} --entrypoints.web.address=127.0.0.1:{h2} {providers}
http:
  routers:
    generation: { entryPoints: [generation], rule: 'PathPrefix("/")', middlewares: [generation], service: noop@internal }
    web: { entryPoints: [web], rule: 'PathPrefix("/")', middlewares: [generation, feature], service: {service} }
  services:
    app: { loadBalancer: { servers: [{ url: "http://{origin}" }] } }
  middlewares:
    generation: { headers: { customResponseHeaders: { generation: generation-0 } } }
    feature: `
	envoyListener = `
- "@type": type.googleapis.com/envoy.config.listener.v3.Listener
  name: %s
  address: { socket_address: { address: 127.0.0.1, port_value: %s } }
  filter_chains:
  - filters:
    - name: http
      typed_config: {
        "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager,
        stat_prefix: http,
        route_config: {
          response_headers_to_add: [{ header: { key: generation, value: generation-0 } }],
          virtual_hosts: [{ name: all, domains: ["*"], routes: [{ match: { prefix: / }, route: { cluster: app } }] }] },
        %s }`
	envoyRouter  = `{ name: router, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router } }`
	envoyCluster = `{ name: %s, load_assignment: { cluster_name: %[1]s, endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: %s } } } }] }] } }`
)

// start runs a number of nodes of the proxy. helper is the address of a further server, {helper}
// in configurations; pairs are other placeholders with their values.
func (t *trial) start(nodes int, origin, helper string, pairs ...string) error {
	path, err := program(t.proxy)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(t.dir, "key"), []byte(cluster.NewKey().String()), 0o600); err != nil {
		return err
	}
	first := rig.FreeAddr()
	for i, gossip := 0, first; i < nodes; i, gossip = i+1, rig.FreeAddr() {
		p, member := t.describe(path, origin, helper), ""
		if nodes > 1 && t.proxy == "lbd" {
			p.Config = strings.Replace(p.Config, "node: {", fmt.Sprintf("node: { name: edge-%d,", i), 1)
			member = fmt.Sprintf("cluster: { bind: %q, join: [%q], key_file: %s/key }", gossip, first, t.dir)
		}
		p.Config = strings.NewReplacer(append(pairs, "{cluster}", member, "{listener}", "", "{providers}", "", "{service}", "app")...).Replace(p.Config)
		n, err := p.Start(origin, "{helper}", helper, "{files}", t.dir)
		if err != nil {
			return err
		}
		t.nodes, t.undo = append(t.nodes, n), append(t.undo, n.Stop)
	}
	return errors.Join(t.awaitGeneration(), until(t.joined))
}

// joined returns nil if every node of lbd lists all as serving.
func (t *trial) joined() error {
	if t.proxy != "lbd" || len(t.nodes) == 1 {
		return nil
	}
	for _, n := range t.nodes {
		if out, err := lbctl(n, "node", "list"); err != nil || strings.Count(out, "serving") < len(t.nodes) {
			return errors.Join(err, fmt.Errorf("the nodes are %s", out))
		}
	}
	return nil
}

func lbctl(n *rig.Running, args ...string) (string, error) {
	out, err := exec.Command("bin/lbctl", append(args, "--addr", filepath.Join(n.Dir, "run/lbd.sock"))...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("lbctl %s: %w: %s", args, err, out)
	}
	return string(out), err
}

func (t *trial) describe(path, origin, helper string) (p rig.Proxy) {
	var args func(dir, config string) []string
	switch t.proxy {
	case "lbd":
		return rig.LBD(lbdFrame + t.config + "\n")
	case "haproxy":
		p = rig.HAProxy("", "", haproxyFrame+t.config+"\n")
		args = func(_, config string) []string { return []string{"-W", "-q", "-f", config} }
	case "nginx":
		p = rig.Nginx("1000", nginxFrame+t.config)
		p.Config = "load_module " + filepath.Join(path, "../../packages", nginxPackage, "usr/lib/nginx/modules/ngx_stream_module.so;") + p.Config
		args = func(dir, config string) []string { return []string{"-p", dir, "-e", "stderr", "-c", config} }
	case "traefik":
		p, args = rig.Proxy{Name: t.proxy, Config: traefikFrame + t.config, File: "config.yaml"}, traefikArguments
	case "envoy":
		p = rig.Proxy{Name: t.proxy, File: "config.yaml", Config: "resources:" + fmt.Sprintf(envoyListener, "web", "{h2}", t.config) +
			fmt.Sprintf(envoyListener, "generation", "{port}", "http_filters: ["+envoyRouter+"]")}
		args = func(_, config string) []string {
			return []string{"--concurrency", "1", "--disable-hot-restart", "-l", "critical", "--config-yaml", fmt.Sprintf(
				"{ node: { id: edge, cluster: edge }, dynamic_resources: { lds_config: { path_config_source: { path: %s } } }, static_resources: { clusters: [%s, %s] } }",
				config, fmt.Sprintf(envoyCluster, "app", portOf(origin)), fmt.Sprintf(envoyCluster, "helper", portOf(helper)))}
		}
	}
	p.Command = func(dir, config string) *exec.Cmd { return exec.Command(path, args(dir, config)...) }
	return p
}

// traefikArguments include the first line of the file, because the file cannot set these options.
func traefikArguments(dir, config string) []string {
	text, _ := os.ReadFile(config) // Start has just written it
	line, _, _ := strings.Cut(string(text), "\n")
	return append(strings.Fields(strings.TrimPrefix(line, "#")),
		"--global.checknewversion=false", "--providers.file.directory="+dir)
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// reload replaces texts in the configuration, and returns when all nodes use it.
func (t *trial) reload(pairs ...string) error {
	t.generation++
	edit := strings.NewReplacer(append(pairs, fmt.Sprint("generation-", t.generation-1), fmt.Sprint("generation-", t.generation))...)
	signal := map[string]syscall.Signal{"lbd": syscall.SIGHUP, "nginx": syscall.SIGHUP, "haproxy": syscall.SIGUSR2}[t.proxy] // the others watch the file
	for _, n := range t.nodes {
		text, err := os.ReadFile(n.File)
		if err != nil {
			return err
		}
		if err := errors.Join(os.WriteFile(n.File+".new", []byte(edit.Replace(string(text))), 0o644), os.Rename(n.File+".new", n.File), syscall.Kill(n.Pid, signal)); err != nil {
			return err
		}
	}
	return t.awaitGeneration()
}

func (t *trial) awaitGeneration() error {
	defer time.Sleep(500 * time.Millisecond) // the master of HAProxy ignores signals for a moment
	return until(func() error {
		for _, n := range t.nodes {
			if r := get(t.client, n.Addr, map[string][]string{"Connection": {"close"}}); r.header.Get("Generation") != fmt.Sprint("generation-", t.generation) {
				return fmt.Errorf("generation %d does not run: %v", t.generation, r)
			}
		}
		return nil
	})
}

func (t *trial) fiveReloads() (err error) {
	for i := 0; i < 5 && err == nil; i++ {
		err = t.reload()
	}
	return err
}
