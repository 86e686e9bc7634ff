package main

import (
	"fmt"
	"path/filepath"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// proxyOf returns the selected proxy.
func proxyOf(o options) (rig.Proxy, error) {
	switch o.proxy {
	case "lbd":
		config := lbdConfig
		if o.drain > 0 {
			config = fmt.Sprintf("drain: { timeout: %v }%s", o.drain, config)
		}
		return rig.LBDAt(filepath.Join(o.bin, "lbd"), config), nil
	case "nginx":
		return rig.RecentNginx(nginxConfig)
	case "haproxy":
		return rig.RecentHAProxy(haproxyConfig, "-W")
	}
	return rig.Proxy{}, fmt.Errorf("-proxy is %q; use lbd, nginx or haproxy", o.proxy)
}

// lbdConfig has the defaults, except for the time that a long poll may wait. Two threads make connections change their thread.
const lbdConfig = `
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: 1, threads: 2 }
fastpath: { mode: off }
log: { access: "{files}/access.log", format: json }
admin: { http: "" }
listeners:
  http: { bind: "127.0.0.1:{port}", timeout: { request: 24h } }
  https:
    bind: "{https}"
    protocol: https
    timeout: { request: 24h }
    tls: { certificates: [{ cert: "{files}/server.pem", key: "{files}/server.key" }] }
  mutual:
    bind: "{mutual}"
    protocol: https
    tls: { certificates: [{ cert: "{files}/server.pem", key: "{files}/server.key" }], client_ca: "{files}/ca.pem" }
  tls:
    bind: "{tls}"
    protocol: tls
    pool: bytes
    tls: { certificates: [{ cert: "{files}/server.pem", key: "{files}/server.key" }], client_ca: "{files}/ca.pem", client_auth: optional }
pools:
  plain: { backends: ["{plain}"] }
  secure: { backends: ["{secure}"], tls: { ca: "{files}/ca.pem", server_name: localhost } }
  grpc: { protocol: grpc, backends: ["{grpc}"] }
  grpcs: { protocol: grpc, backends: ["{grpcs}"], tls: { ca: "{files}/ca.pem", server_name: localhost } }
  bytes: { backends: ["{bytes}"], proxy_protocol: v2 }
routes:
  - { match: { path: /plain/ }, pool: plain }
  - { match: { path: /secure/ }, pool: secure }
  - { match: { path: /grpc/ }, pool: grpc }
  - { match: { path: /grpcs/ }, pool: grpcs }
  - { match: { path: /compressed/ }, pool: plain, filters: [ compress: { types: [text/event-stream] } ] }
  - match: { path: /named/ }
    pool: plain
    filters:
      - headers: { request: { set: { x-client-port: "{client.port}", x-identity: "{scheme} {tls.server_name} {tls.subject}" } } }
  - { match: { path: /filtered/ }, pool: plain, filters: ` + filters + ` }
  - { match: { path: /grpc-filtered/ }, pool: grpc, filters: ` + filters + ` }
  - { match: { path: /grpcs-filtered/ }, pool: grpcs, filters: ` + filters + ` }
`

const filters = `[ request_id, rate_limit: { per_second: 10000 }, cors: { origins: ["` + pageOrigin + `"] },
      headers: { request: { set: { x-client-port: "{client.port}" } }, response: { set: { x-edge: "1" } } } ]`

// nginxConfig raises the limits that would end a connection without a reload.
const nginxConfig = `
daemon off; worker_processes 1; pid {dir}/nginx.pid; error_log stderr;
events { worker_connections 1000; }
stream {
  server {
    listen {tls} ssl; ssl_certificate {files}/server.pem; ssl_certificate_key {files}/server.key;
    ssl_client_certificate {files}/ca.pem; ssl_verify_client optional;
    proxy_pass {bytes}; proxy_timeout 1d;
  }
}
http {
  access_log off; http2 on; keepalive_requests 1000000000; keepalive_time 1d; client_max_body_size 0;
  client_body_temp_path {dir}/b; proxy_temp_path {dir}/p; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  ssl_certificate {files}/server.pem; ssl_certificate_key {files}/server.key;
  proxy_http_version 1.1; proxy_buffering off; proxy_request_buffering off; proxy_read_timeout 1d; grpc_read_timeout 1d;
  proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection;
  proxy_set_header X-Client-Port $remote_port; grpc_set_header X-Client-Port $remote_port;
  proxy_set_header X-Identity "$scheme $ssl_server_name $ssl_client_s_dn";
  server {
    listen 127.0.0.1:{port}; listen {https} ssl;
    location / { proxy_pass http://{plain}; }
    location /compressed/ { proxy_pass http://{plain}; gzip on; gzip_types text/event-stream; }
    location /secure/ { proxy_pass https://{secure}; }
    location /grpc { grpc_pass grpc://{grpc}; }
    location /grpcs { grpc_pass grpcs://{grpcs}; }
  }
  server {
    listen {mutual} ssl; ssl_client_certificate {files}/ca.pem; ssl_verify_client on;
    location / { proxy_pass http://{plain}; }
  }
}
`

const haproxyConfig = `
global
  nbthread 2
  maxconn 1000
defaults
  mode http
  timeout client 1d
  timeout server 1d
  timeout connect 2s
frontend web
  bind 127.0.0.1:{port}
  bind {https} ssl crt {files}/server.both alpn h2,http/1.1
  bind {mutual} ssl crt {files}/server.both alpn h2,http/1.1 ca-file {files}/ca.pem verify required
  http-request set-header X-Client-Port %[src_port]
  http-request set-header X-Identity "%[ssl_fc,iif(https,http)] %[ssl_fc_sni] %[ssl_c_s_dn]"
  use_backend grpcs if { path_beg /grpcs }
  use_backend grpc if { path_beg /grpc }
  use_backend secure if { path_beg /secure/ }
  use_backend compressed if { path_beg /compressed/ }
  default_backend plain
backend plain
  server one {plain}
backend compressed
  compression algo gzip
  server one {plain}
backend secure
  server one {secure} ssl ca-file {files}/ca.pem
backend grpc
  server one {grpc} proto h2
backend grpcs
  server one {grpcs} ssl ca-file {files}/ca.pem alpn h2
listen bytes
  mode tcp
  bind {tls} ssl crt {files}/server.both ca-file {files}/ca.pem verify optional
  server one {bytes} send-proxy-v2 proxy-v2-options ssl,cert-cn,authority
`
