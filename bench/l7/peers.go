package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Every proxy has the settings that its documentation recommends for speed, with one worker of
// one thread, keep-alive on both sides, and without a log unless bench.logs is set.

// fill replaces the placeholders {http} {h2} {https} {https-rsa} {h2-h2} {grpc}, {origin}
// {origin-h2} {origin-any} {origin-grpc} and {dir} of a configuration.
func (b *bench) fill(p *proxy, config string) string {
	pairs := []string{"{dir}", b.dir}
	for on, port := range p.ports {
		pairs = append(pairs, "{"+on+"}", fmt.Sprint(port))
	}
	if origin := b.proxies["origin"]; origin != nil {
		pairs = append(pairs, "{origin}", fmt.Sprint(origin.ports[onPlain]), "{origin-h2}", fmt.Sprint(origin.ports[onH2]),
			"{origin-any}", fmt.Sprint(origin.ports[onAny]))
	}
	if origin := b.proxies[rpcOrigin]; origin != nil {
		pairs = append(pairs, "{origin-grpc}", fmt.Sprint(origin.ports[onGRPC]))
	}
	return strings.NewReplacer(pairs...).Replace(config)
}

// onAny is the origin's port at every address of 127/8.
const onAny = "any"

// startOrigin starts nginx as an origin.
func (b *bench) startOrigin() (*proxy, error) {
	p := served("origin", onPlain, onH2, onAny)
	for name, size := range map[string]int{"64B": 64, "1KiB": 1 << 10, "64KiB": 64 << 10, "1MiB": 1 << 20, "10MiB": 10 << 20} {
		b.file(name, strings.Repeat("x", size))
	}
	b.file("page", strings.Repeat("x", pageBytes))
	conf := b.file("origin.conf", b.fill(p, fmt.Sprintf(`
daemon off; worker_processes 1; worker_rlimit_nofile 20000; pid {dir}/origin.pid; error_log /dev/null;
events { worker_connections 16384; }
http {
  access_log off; keepalive_requests 1000000000; keepalive_timeout 600s; sendfile on; open_file_cache max=8;
  server {
    listen 127.0.0.1:{http} backlog=4096; listen {any} backlog=4096; listen 127.0.0.1:{h2} http2 backlog=4096; root {dir};
    location = / { return 200 "%[1]s"; }
    location /service- { return 200 "%[1]s"; }
    %[2]s
    location = /status { stub_status; }
    location /cacheable/ { alias {dir}/; add_header Cache-Control "max-age=3600"; }
    location / { }
  }
}`, strings.Repeat("x", 1024), pageLocation)))
	return b.start(p, loadCore, rig.NginxCommand(b.dir, conf).Args...)
}

func (b *bench) startRelay(ctx context.Context) (*proxy, error) {
	p := served("relay", onPlain)
	binary := filepath.Join(b.dir, "relay")
	if out, err := exec.CommandContext(ctx, "cc", "-O2", "-o", binary, "bench/l7/relay/relay.c").CombinedOutput(); err != nil {
		return p, fmt.Errorf("compile bench/l7/relay/relay.c: %w\n%s", err, out)
	}
	return b.start(p, proxyCore, binary, fmt.Sprint(p.ports[onPlain]), fmt.Sprint(b.proxies["origin"].ports[onPlain]))
}

// withLog returns the first text if the proxies that start now write an access log, and otherwise the second.
func (b *bench) withLog(on, off string) string {
	if b.logs {
		return on
	}
	return off
}

// logFile returns the path of a proxy's access log.
func logFile(p *proxy) string { return fmt.Sprintf("{dir}/access-%d.log", p.ports[onPlain]) }

func (b *bench) startLBD(name, lbd string) (*proxy, error) {
	p := served(name, onPlain, onTLS, onRSA, onH2H2, onGRPC)
	p.ports[onH2] = p.ports[onPlain] // prior knowledge shares the port
	return b.startOneLBD(p, lbd, `
workers: { processes: 1, threads: 1 }
log: { access: "`+b.withLog(logFile(p), "off")+`" }
listeners:
  web: { bind: "127.0.0.1:{http}" }
  tls: { bind: "127.0.0.1:{https}", protocol: https, tls: { certificates: [{ cert: ecdsa.pem, key: ecdsa.key }] } }
  rsa: { bind: "127.0.0.1:{https-rsa}", protocol: https, tls: { certificates: [{ cert: rsa.pem, key: rsa.key }] } }
  two: { bind: "127.0.0.1:{h2-h2}" }
  rpc: { bind: "127.0.0.1:{grpc}" }
routes:
  - { match: { listener: [two] }, pool: two }
  - { match: { listener: [rpc] }, pool: rpc }
  - pool: app
pools:
  app: { backends: ["127.0.0.1:{origin}"] }
  two: { protocol: http2, backends: ["127.0.0.1:{origin-h2}"] }
  rpc: { protocol: grpc, backends: ["127.0.0.1:{origin-grpc}"] }
`)
}

func (b *bench) startOneLBD(p *proxy, lbd, config string) (*proxy, error) {
	name := strings.NewReplacer(" ", "-", ",", "").Replace(p.name) + b.withLog("-logs", "")
	conf := b.file(name+".yaml", b.fill(p, "node: { name: bench, data_dir: {dir}/"+name+"-data, run_dir: {dir}/"+name+"-run }\n"+
		"fastpath: { mode: off }\nadmin: { http: \"\" }\n"+config))
	return b.start(p, proxyCore, lbd, "run", "-c", conf)
}

func (b *bench) startNginx() (*proxy, error) {
	p := served("nginx", onPlain, onH2, onTLS, onRSA, onH2H2, onGRPC)
	return b.startOneNginx(p, `
  ssl_protocols TLSv1.2 TLSv1.3; ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256;
  upstream two { server 127.0.0.1:{origin-h2}; keepalive 256; keepalive_requests 1000000000; }
  upstream rpc { server 127.0.0.1:{origin-grpc}; keepalive 256; keepalive_requests 1000000000; }
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;
  grpc_set_header X-Forwarded-For $proxy_add_x_forwarded_for; grpc_set_header X-Forwarded-Proto $scheme;
  proxy_buffers 8 32k; proxy_buffer_size 16k; proxy_max_temp_file_size 0;
  server {
    listen 127.0.0.1:{http} backlog=4096;
    location / { proxy_pass http://app; }
  }
  server {
    listen 127.0.0.1:{h2} backlog=4096; http2 on;
    location / { proxy_pass http://app; }
  }
  server {
    listen 127.0.0.1:{h2-h2} backlog=4096; http2 on;
    location / { proxy_pass http://two; proxy_http_version 2; }
  }
  server {
    listen 127.0.0.1:{grpc} backlog=4096; http2 on; client_max_body_size 0;
    location / { grpc_pass grpc://rpc; }
  }
  server {
    listen 127.0.0.1:{https} ssl backlog=4096; http2 on; http2_chunk_size 16k;
    ssl_certificate {dir}/ecdsa.pem; ssl_certificate_key {dir}/ecdsa.key;
    location / { proxy_pass http://app; }
  }
  server {
    listen 127.0.0.1:{https-rsa} ssl backlog=4096; ssl_certificate {dir}/rsa.pem; ssl_certificate_key {dir}/rsa.key;
    location / { proxy_pass http://app; }
  }`)
}

func (b *bench) startHAProxy() (*proxy, error) {
	p := served("haproxy", onPlain, onH2, onTLS, onRSA, onH2H2, onGRPC)
	return b.startOneHAProxy(p, `
  option forwardfor`+b.withLog("\n  log stdout format raw local0\n  option httplog", "")+`
frontend web
  bind 127.0.0.1:{http}
  bind 127.0.0.1:{h2} proto h2
  bind 127.0.0.1:{https} ssl crt {dir}/ecdsa.both
  bind 127.0.0.1:{https-rsa} ssl crt {dir}/rsa.both
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  default_backend app
frontend two
  bind 127.0.0.1:{h2-h2} proto h2
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  default_backend two
frontend rpc
  bind 127.0.0.1:{grpc} proto h2
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  default_backend rpc
backend two
  server origin 127.0.0.1:{origin-h2} proto h2
backend rpc
  server origin 127.0.0.1:{origin-grpc} proto h2`)
}

// startH2O starts the h2o of this host, because Debian unstable has none. It speaks only HTTP/1 to backends.
func (b *bench) startH2O() (*proxy, error) {
	p := served("h2o", onPlain, onTLS)
	p.ports[onH2] = p.ports[onPlain] // prior knowledge shares the port
	conf := b.file("h2o.conf", b.fill(p, b.withLog("access-log: "+logFile(p), "")+`
num-threads: 1
max-connections: 4096
listen: { host: 127.0.0.1, port: {http} }
listen: { host: 127.0.0.1, port: {https}, ssl: { certificate-file: ecdsa.pem, key-file: ecdsa.key, ocsp-update-interval: 0 } }
proxy.timeout.keepalive: 60000
hosts: { default: { paths: { /: { proxy.reverse.url: "http://127.0.0.1:{origin}/" } } } }
`))
	return b.start(p, proxyCore, "h2o", "-c", conf)
}

// addPingora builds and starts the program in pingora/. Later builds reuse the user's cache directory.
func (b *bench) addPingora(ctx context.Context) error {
	p := served("pingora", onPlain, onTLS)
	p.ports[onH2] = p.ports[onPlain] // prior knowledge shares the port
	cache, err := os.UserCacheDir()
	if err != nil {
		return err
	}
	target := filepath.Join(cache, "cirque-bench", "pingora")
	build := exec.CommandContext(ctx, "cargo", "build", "--release", "--target-dir", target)
	build.Dir, build.Stderr = "bench/l7/pingora", os.Stderr
	if err := build.Run(); err != nil {
		return fmt.Errorf("build %s, which needs cargo, cmake, make and perl: %w", build.Dir, err)
	}
	args := strings.Fields(b.fill(p, "127.0.0.1:{origin} 127.0.0.1:{http} 127.0.0.1:{https} ecdsa.pem ecdsa.key"))
	return b.add(b.start(p, proxyCore, append([]string{filepath.Join(target, "release", "pingora-peer")}, args...)...))
}

// startPlainLBD starts an lbd with one thread and one listener. config has its routes and pools.
func (b *bench) startPlainLBD(name, lbd, config string) (*proxy, error) {
	return b.startOneLBD(served(name, onPlain), lbd, plainLBDConfig+"\nlog: { access: off }\n"+config)
}

const plainLBDConfig = `workers: { processes: 1, threads: 1 }
listeners: { web: { bind: "127.0.0.1:{http}" } }`

// toOrigin returns one route to the origin, with further keys of the route and of its pool.
func toOrigin(route, pool string) string {
	return "routes: [ { " + route + "pool: app } ]\npools: { app: { " + pool + `backends: ["127.0.0.1:{origin}"] } }`
}

// startLogging starts an lbd that writes an access log.
func (b *bench) startLogging(lbd string) (*proxy, error) {
	return b.startOneLBD(served(logging, onPlain), lbd, plainLBDConfig+"\nlog: { access: {dir}/access.log }\n"+toOrigin("", ""))
}

// startOneNginx starts nginx with an upstream "app". config is the rest of its http block.
func (b *bench) startOneNginx(p *proxy, config string) (*proxy, error) {
	name := fmt.Sprint("nginx-", p.ports[onPlain])
	file := b.file(name+".conf", b.fill(p, `
daemon off; worker_processes 1; pid {dir}/`+name+`.pid; error_log /dev/null;
events { worker_connections 4096; }
http {
  access_log `+b.withLog(logFile(p)+" combined buffer=64k", "off")+`; keepalive_requests 1000000000; keepalive_timeout 600s;
  upstream app { server 127.0.0.1:{origin}; keepalive 256; keepalive_requests 1000000000; }
  proxy_http_version 1.1; proxy_set_header Connection "";
`+config+"}"))
	nginx, err := rig.RecentNginx("")
	if err != nil {
		return p, err
	}
	return b.start(p, proxyCore, nginx.Command(b.dir, file).Args...)
}

// startOneHAProxy starts HAProxy with a backend "app". config continues its section of defaults.
func (b *bench) startOneHAProxy(p *proxy, config string) (*proxy, error) {
	file := b.file("haproxy.cfg", b.fill(p, `
global
  nbthread 1
  maxconn 8192
  ssl-default-bind-ciphersuites TLS_AES_128_GCM_SHA256
defaults
  mode http
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  http-reuse always`+config+`
backend app
  server origin 127.0.0.1:{origin}
`))
	haproxy, err := rig.RecentHAProxy("")
	if err != nil {
		return p, err
	}
	return b.start(p, proxyCore, haproxy.Command(b.dir, file).Args...)
}
