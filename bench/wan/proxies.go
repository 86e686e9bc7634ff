package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// binaryOf returns the program of a column. The peers are those of Debian unstable, which no longer has h2o.
func binaryOf(column string) (string, error) {
	switch name := strings.TrimSuffix(column, withBBR); name {
	case "lbd":
		return builds.LBD, nil
	case older:
		return builds.Against, nil
	case "h2o":
		return exec.LookPath(name)
	default:
		return rig.Debian("sid", name, name)
	}
}

func (r *row) proxy(column, binary string) rig.Proxy {
	withArguments := func(arguments, config string) rig.Proxy {
		return rig.Proxy{Name: "peer", Config: config, Command: func(dir, file string) *exec.Cmd {
			c := exec.Command(binary, append(strings.Fields(arguments), file)...)
			c.Dir, c.Env = dir, append(os.Environ(), "XDG_DATA_HOME="+dir, "XDG_CONFIG_HOME="+dir)
			return c
		}}
	}
	switch strings.TrimSuffix(column, withBBR) {
	case "nginx":
		return withArguments("-p . -e stderr -c", nginxConfig)
	case "haproxy":
		return withArguments("-db -f", haproxyConfig)
	case "h2o":
		return withArguments("-c", h2oConfig)
	case "caddy":
		return withArguments("run --adapter caddyfile --config", caddyConfig)
	}
	protocol := "http1"
	if r.farOrigin {
		protocol = "http2"
	}
	return rig.LBDAt(binary, rig.LBD(fmt.Sprintf(lbdConfig, protocol, r.keys)).Config)
}

const lbdConfig = `
listeners:
  web: { bind: ":{port}", protocol: https, http3: true, tls: { certificates: [{ cert: "{certificate}.pem", key: "{certificate}.key" }] } }
routes: [{ pool: app }]
pools: { app: { protocol: %s, backends: ["{origin}"] } }
%s
`

const nginxConfig = `daemon off; pid pid; events {}
http {
  access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  client_max_body_size 0; proxy_request_buffering off; proxy_max_temp_file_size 0; proxy_http_version 1.1;
  http2 on; http2_body_preread_size 4m; client_body_buffer_size 4m;
  server {
    listen {port} ssl; listen {port} quic; ssl_certificate {certificate}.pem; ssl_certificate_key {certificate}.key;
    location / { proxy_pass http://{origin}; }
  }
}`

const haproxyConfig = `global
  nbthread 1
  maxconn 500
  tune.h2.fe.rxbuf 8m
  tune.notsent-lowat.client 32768
  tune.quic.frontend.max-data-size 8m
listen web
  mode http
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  bind :{port} ssl crt {certificate}.both alpn h2,http/1.1
  bind quic4@:{port} ssl crt {certificate}.both alpn h3 quic-cc-algo bbr(8m)
  server a {origin}
`

const h2oConfig = `num-threads: 1
http2-latency-optimization-min-rtt: 20
listen: { port: {port}, ssl: { certificate-file: {certificate}.pem, key-file: {certificate}.key, ocsp-update-interval: 0 } }
hosts: { default: { paths: { /: { proxy.reverse.url: "http://{origin}/" } } } }
`

const caddyConfig = `{
	admin off
	auto_https off
}
https://:{port} {
	tls {certificate}.pem {certificate}.key
	reverse_proxy {origin}
}
`
