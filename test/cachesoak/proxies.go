package main

import (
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
