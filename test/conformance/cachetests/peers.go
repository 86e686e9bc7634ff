package main

import (
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// peers are caches in front of {origin}. Each has what its manual offers for
// conformance: revalidation, Vary, no lifetime for responses that state none, and interim
// responses to HTTP/1 clients.
var peers = map[string]rig.Proxy{
	"lbd": rig.LBDWith(2, `
listeners: { web: { bind: "127.0.0.1:{port}", early_hints: all } }
routes: [{ filters: [cache: { heuristic: true, harmless: [test-id, test-name, req-num] }], pool: app }]
pools: { app: { backends: ["{origin}"] } }
`),
	"nginx": {Name: "nginx", Command: rig.NginxCommand, Config: `
daemon off; worker_processes 1; pid nginx.pid; error_log stderr crit;
events { }
http {
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
  proxy_cache_path objects keys_zone=objects:10m;
  upstream app { server {origin}; keepalive 16; }
  server {
    listen 127.0.0.1:{port};
    location / {
      proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_cache objects; proxy_cache_revalidate on; proxy_cache_background_update on;
    }
  }
}
`},
	"haproxy": {Name: "haproxy", Command: rig.HAProxyCommand, Config: `
defaults
  mode http
  timeout client 30s
  timeout server 30s
  timeout connect 2s
cache objects
  total-max-size 64
  max-age 86400
  process-vary on
frontend web
  bind 127.0.0.1:{port}
  http-request cache-use objects
  http-response cache-store objects
  default_backend app
backend app
  server one {origin}
`},
	"varnish": rig.Varnish("-s malloc,64m -p default_ttl=0 -p default_grace=0 -p default_keep=3600"),
}
