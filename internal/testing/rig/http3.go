package rig

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
)

// HTTP3 returns lbd, nginx, haproxy or caddy as a proxy to {origin}. It serves HTTP/3 and HTTPS on
// 127.0.0.1:{port} with a number of workers or threads. certificate is the path of the files of
// certtest.Pair.Write, without their extension. The peers are those of Debian unstable, see Debian.
//
// SIGHUP replaces the workers of nginx, and SIGUSR2 those of lbd and HAProxy. Several workers of
// nginx use quic_bpf, which needs root.
func HTTP3(name string, workers int, certificate string) (Proxy, error) {
	p, arguments, err := configureHTTP3(name, workers)
	p.Config = strings.ReplaceAll(p.Config, "{certificate}", certificate)
	if err != nil || name == "lbd" {
		return p, err
	}
	program, err := Debian("sid", name, name)
	p.Command = func(dir, config string) *exec.Cmd {
		c := exec.Command(program, append(strings.Fields(arguments), config)...)
		c.Dir = dir
		c.Env = append(os.Environ(), "XDG_DATA_HOME="+dir, "XDG_CONFIG_HOME="+dir, "GOMAXPROCS="+strconv.Itoa(workers)) // for Caddy
		return c
	}
	return p, err
}

// configureHTTP3 also returns the arguments of a peer that precede the path of its configuration.
func configureHTTP3(name string, workers int) (p Proxy, arguments string, err error) {
	switch name {
	case "lbd":
		p = LBD(lbdHTTP3)
	case "nginx":
		p, arguments = Nginx("60000", nginxHTTP3), "-p . -e stderr -c" // each stream counts as a connection
		if workers > 1 {
			p.Config = "quic_bpf on;" + p.Config
		}
	case "haproxy":
		p, arguments = HAProxy("maxconn 15000\n  no strict-limits", "timeout client 10m\n  timeout http-keep-alive 10m",
			haproxyHTTP3), "-W -q -f"
	case "caddy":
		p, arguments = Proxy{Name: name, Drain: syscall.SIGTERM, Config: caddyHTTP3}, "run --adapter caddyfile --config"
	default:
		return p, "", fmt.Errorf("unknown proxy %q: use lbd, nginx, haproxy or caddy", name)
	}
	for _, key := range []string{"processes: ", "worker_processes ", "nbthread "} {
		p.Config = strings.Replace(p.Config, key+"1", key+strconv.Itoa(workers), 1)
	}
	return p, arguments, nil
}

const lbdHTTP3 = `
listeners:
  web: { bind: "127.0.0.1:{port}", protocol: https, http3: true, tls: { certificates: [{ cert: "{certificate}.pem", key: "{certificate}.key" }] } }
routes: [{ pool: app }]
pools:
  app: { backends: ["{origin}"] }
`

const nginxHTTP3 = `
  server {
    listen 127.0.0.1:{port} quic reuseport rcvbuf=7m sndbuf=7m;
    listen 127.0.0.1:{port} ssl;
    ssl_certificate {certificate}.pem; ssl_certificate_key {certificate}.key;
    quic_gso on; keepalive_requests 100000000; keepalive_timeout 10m;
    location / {
      proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_max_temp_file_size 0; proxy_buffers 8 64k; proxy_request_buffering off; client_max_body_size 0;
    }
  }`

const haproxyHTTP3 = `
frontend web
  bind quic4@127.0.0.1:{port} ssl crt {certificate}.both alpn h3
  bind 127.0.0.1:{port} ssl crt {certificate}.both
  default_backend app
`

const caddyHTTP3 = `{
	admin off
	auto_https off
	log {
		level fatal
	}
}
https://:{port} {
	bind 127.0.0.1
	tls {certificate}.pem {certificate}.key
	reverse_proxy {origin} {
		transport http {
			keepalive_idle_conns_per_host 256
		}
	}
}
`
