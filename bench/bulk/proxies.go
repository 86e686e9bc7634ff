package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The listeners of a proxy.
const (
	onPlain = "{plain}"
	onTCP   = "{tcp}"
	onTLS   = "{tls}"
)

type proxy struct {
	*rig.Running
	name  string
	addrs map[string]string // by listener
}

// startProxies starts the programs of all columns. The caller stops them, also after an error.
func (r row) startProxies(origin, dir string) (started []*proxy, err error) {
	nginx, err := rig.RecentNginx(nginxConfig)
	if err != nil {
		return nil, err
	}
	buffers := haproxyLargeBuffers
	if r.once {
		buffers = ""
	}
	haproxy, err := rig.RecentHAProxy("global" + buffers + haproxyConfig)
	if err != nil {
		return nil, err
	}
	relay := filepath.Join(dir, "relay")
	if out, err := exec.Command("cc", "-O2", r.relayOption(), "-o", relay, "bench/l7/relay/relay.c").CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compile bench/l7/relay/relay.c: %w\n%s", err, out)
	}
	_, originPort, _ := strings.Cut(origin, ":")
	haproxy.Log = filepath.Join(dir, "haproxy.log") // its access log is its standard output
	programs := map[string]rig.Proxy{"lbd": rig.LBDAt(builds.LBD, lbdConfig), "nginx": nginx, "HAProxy": haproxy,
		"relay": rig.Script("relay", "exec "+relay+" {port} "+originPort)}
	if builds.Against != "" {
		programs["older"] = rig.LBDAt(builds.Against, lbdConfig)
	}
	for name, program := range programs {
		p := &proxy{name: name, addrs: map[string]string{onTCP: rig.FreeAddr(), onTLS: rig.FreeAddr()}}
		p.Running, err = program.Pinned(0).Start(origin, onTCP, p.addrs[onTCP], onTLS, p.addrs[onTLS])
		if err != nil {
			return started, err
		}
		started = append(started, p)
		p.addrs[onPlain] = p.Addr
	}
	return started, nil
}

const lbdConfig = `
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: 1, threads: 1 }
fastpath: { mode: off }
log: { level: error, access: "{dir}/access.log" }
admin: { http: "" }
listeners:
  web: { bind: "127.0.0.1:{port}" }
  tls: { bind: "{tls}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
  raw: { bind: "{tcp}", protocol: tcp, pool: raw }
routes: [{ pool: app }]
pools:
  app: { backends: ["{origin}"] }
  raw: { backends: ["{origin}"] }
`

// nginxConfig has large buffers, and keeps bodies out of temporary files.
const nginxConfig = `
daemon off; worker_processes 1; pid {dir}/nginx.pid; error_log stderr crit;
events { worker_connections 4096; }
stream {
  log_format short '$remote_addr $status $bytes_sent $bytes_received $session_time';
  server { listen {tcp}; proxy_pass {origin}; proxy_buffer_size 256k; access_log {dir}/tcp.log short buffer=64k; }
}
http {
  access_log {dir}/access.log combined buffer=64k; keepalive_requests 1000000000;
  client_body_temp_path {dir}/b; proxy_temp_path {dir}/p; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  upstream app { server {origin}; keepalive 256; keepalive_requests 1000000000; }
  proxy_http_version 1.1; proxy_set_header Connection "";
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;
  proxy_buffers 8 64k; proxy_buffer_size 64k; proxy_max_temp_file_size 0;
  proxy_request_buffering off; client_max_body_size 0; client_body_buffer_size 256k; http2_chunk_size 16k;
  ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/cert.key; ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256;
  server { listen 127.0.0.1:{port}; listen {tls} ssl; http2 on; location / { proxy_pass http://app; } }
}
`

// haproxyLargeBuffers let HAProxy move long bodies with few system calls.
const haproxyLargeBuffers = `
  tune.bufsize 65536
  tune.h2.fe.initial-window-size 1048576
  tune.h2.fe.rxbuf 2m`

// haproxyConfig continues the global section. It splices, with pipes as large as that of lbd.
const haproxyConfig = `
  nbthread 1
  maxconn 1000
  tune.pipesize 262144
  log stdout format raw local0
  ssl-default-bind-ciphersuites TLS_AES_128_GCM_SHA256
defaults
  log global
  option splice-auto
  timeout connect 10s
  timeout client 60s
  timeout server 60s
listen raw
  mode tcp
  option tcplog
  bind {tcp}
  server origin {origin}
listen web
  mode http
  option httplog
  option forwardfor
  http-reuse always
  bind 127.0.0.1:{port}
  bind {tls} ssl crt {dir}/cert.both
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  server origin {origin}
`
