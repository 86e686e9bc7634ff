package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// workers is the number of lbd's worker processes, which share its cache.
const workers = 2

// The caches, each with {memory} MiB.
var (
	lbd = rig.LBDWith(workers, `
cache: { memory: {memory}MiB }
listeners: { web: { bind: "127.0.0.1:{port}" } }
routes: [{ filters: [cache: {}], pool: app }]
pools: { app: { backends: ["{origin}"] } }
`)
	varnish = rig.Varnish("-s malloc,{memory}m 2>{dir}/log")
	nginx   = rig.Nginx("8192", `
  proxy_cache_path objects keys_zone=objects:20m max_size={memory}m inactive=1d;
  server {
    listen 127.0.0.1:{port} backlog=4096;
    location / {
      proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_cache objects; proxy_cache_lock on;
    }
  }`)
	haproxy = rig.HAProxy("maxconn 8192", "", `
cache objects
  total-max-size {memory}
frontend web
  bind 127.0.0.1:{port}
  http-request cache-use objects
  http-response cache-store objects
  default_backend app
`)
)

// edge is a running lbd with its admin API.
type edge struct {
	*rig.Running
	lost  lost
	admin rig.Admin
}

func startEdge(origin, memory string) (*edge, error) {
	r, err := lbd.Start(origin, "{memory}", memory)
	if err != nil {
		return nil, err
	}
	e := &edge{Running: r}
	e.admin = rig.NewAdmin(e.socket(), patience)
	if err := e.admin.AwaitReady(workers); err != nil {
		e.Stop()
		return nil, err
	}
	return e, nil
}

func (e *edge) socket() string { return filepath.Join(e.Dir, "run", "lbd.sock") }

// purge returns when the purge is complete.
func (e *edge) purge(p api.CachePurge) error {
	body, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return e.admin.Change("/v1/cache/purge", string(body))
}

// upgrade replaces all workers by ones of the same program.
func (e *edge) upgrade() error {
	out, err := exec.Command("bin/lbctl", "--addr", e.socket(), "upgrade", "--wait").CombinedOutput()
	if err != nil {
		return fmt.Errorf("lbctl upgrade: %w: %s", err, out)
	}
	return e.admin.AwaitReady(workers)
}

// killWorker kills a worker and waits for the next one.
func (e *edge) killWorker(n int) error {
	if err := e.admin.ReplaceWorker(n, workers, e.lost.add); err != nil {
		return err
	}
	return e.admin.AwaitReady(workers)
}
