package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A row fills the gaps in the configuration of each program. The texts may use the placeholders of rig.Proxy, {site} for the
// directory with the site's files, {other} for a second origin, and {admin} for a free address.

type lbdGaps struct {
	top, log, listener string
	routes             string // before the last route
	match, filters     string
	action             string // in place of the pool
	pool               string
}

func (r row) lbdConfig(backends []string) string {
	g := r.lbd
	text := `
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
fastpath: { mode: off }
log: { access: "{dir}/access.log", ` + g.log + ` }
listeners: { web: { bind: "127.0.0.1:{port}", ` + g.listener + ` } }
` + g.top + "\n"
	if r.client != resting {
		text += "workers: { processes: 1, threads: 1 }\n"
	}
	if !strings.Contains(g.top, "admin:") {
		text += "admin: { http: off }\n"
	}
	if r.client != echoes {
		text += fmt.Sprintf("routes:\n%s  - { match: { %s }, filters: [ %s ], %s }\n", g.routes, g.match, g.filters, cmp.Or(g.action, "pool: app"))
	}
	text += fmt.Sprintf("pools:\n  app: { backends: [\"%s\"], %s }\n", strings.Join(backends, `", "`), g.pool)
	if strings.Contains(g.filters, "pool: other") {
		text += "  other: { backends: [\"{other}\"] }\n"
	}
	return text
}

type nginxGaps struct {
	lacks                         bool // the feature
	module                        string
	http, upstream, listen        string
	server, location              string
	action                        string // in place of proxy_pass
	streamServer, streamDirective string
}

// nginxForwarding sets the header fields that the other proxies send by default.
const nginxForwarding = "proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;"

func (r row) nginxProxy(backends []string) (rig.Proxy, error) {
	g, workers := r.nginx, "1"
	if r.client == resting {
		workers = "2"
	}
	servers := each("server %s max_fails=0;\n", backends)
	text := `daemon off; worker_processes ` + workers + `; worker_rlimit_nofile 16000; pcre_jit on; pid {dir}/nginx.pid; error_log stderr crit;
events { worker_connections 8192; }
`
	if r.client == echoes {
		return rig.RecentNginx(text + `stream {
  log_format short "$remote_addr [$time_local] $status $bytes_sent $session_time"; access_log {dir}/access.log short;
  upstream app { ` + servers + ` } ` + g.streamDirective + `
  server { listen 127.0.0.1:{port}; ` + g.streamServer + ` }
}`)
	}
	const keep = "keepalive 2048; keepalive_requests 1000000;"
	return rig.RecentNginxWith(cmp.Or(g.module, "stream"), text+`http {
  access_log {dir}/access.log; keepalive_requests 1000000; client_max_body_size 2m;
  client_body_temp_path {dir}/b; proxy_temp_path {dir}/p; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  upstream app { `+servers+g.upstream+keep+` }
  upstream other { server {other}; `+keep+` }
  `+g.http+`
  server {
    listen 127.0.0.1:{port} `+g.listen+`; `+g.server+`
    location / {
      `+nginxForwarding+`
      `+g.location+cmp.Or(g.action, "proxy_pass http://app;")+`
    }
  }
}`)
}

type haproxyGaps struct {
	lacks             bool // the feature
	top, bind         string
	frontend, backend string
	server            string   // options of each server; {i} is its number
	list              []string // the lines of {site}/list, which lbd may read too
}

func (r row) haproxyProxy(backends []string) (rig.Proxy, error) {
	g, threads, mode, forwarding := r.haproxy, "1", "http", "option forwardfor\n  http-reuse always"
	switch r.client {
	case resting:
		threads = "2"
	case echoes:
		mode, forwarding = "tcp", ""
	}
	var servers strings.Builder
	for i, backend := range backends {
		fmt.Fprintf(&servers, "  server s%d %s %s\n", i, backend, strings.ReplaceAll(g.server, "{i}", fmt.Sprint(i)))
	}
	return rig.RecentHAProxy(`global
  nbthread ` + threads + `
  maxconn 4000
  log stdout format raw local0
defaults
  mode ` + mode + `
  timeout connect 5s
  timeout client 60s
  timeout server 60s
` + g.top + `
frontend web
  log global
  option ` + mode + `log
  bind 127.0.0.1:{port} ` + g.bind + `
  ` + g.frontend + `
  default_backend app
backend app
  ` + forwarding + `
  ` + g.backend + "\n" + servers.String())
}

// each formats every value, and joins the results.
func each(format string, values []string) string {
	var all strings.Builder
	for _, v := range values {
		fmt.Fprintf(&all, format, v)
	}
	return all.String()
}
