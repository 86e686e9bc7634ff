package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A small site pays mostly for waking up, and for periodic work. Each proxy has its default number of processes for
// a host with two cores, TLS with HTTP/2, and an access log.

const smallLBD = `node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
fastpath: { mode: off }
admin: { http: "off" }
log: { level: error, access: "{dir}/access.log", format: combined }
listeners:
  web: { bind: "127.0.0.1:{port}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
routes: [{ pool: app }]
pools: { app: { backends: ["{origin}"] } }
`

const smallNginx = `daemon off; worker_processes 2; pid {dir}/nginx.pid; error_log stderr crit; events {}
http {
  access_log {dir}/access.log combined buffer=64k; keepalive_requests 1000000000;
  client_body_temp_path {dir}/b; proxy_temp_path {dir}/p; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  upstream app { server {origin}; keepalive 16; } proxy_http_version 1.1; proxy_set_header Connection "";
  server {
    listen 127.0.0.1:{port} ssl; http2 on; ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/cert.key;
    location / { proxy_pass http://app; }
  }
}`

const smallHAProxy = `global
  nbthread 2
  log stdout format raw local0
listen web
  mode http
  log global
  option httplog
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  bind 127.0.0.1:{port} ssl crt {both} alpn h2
  server origin {origin}
`

// smallSite measures the CPU time at 100 requests a second, and the memory after the last request.
func smallSite(ctx context.Context, b *bench, p plan) ([]verdict, error) {
	nginx, nginxErr := rig.RecentNginx(smallNginx)
	haproxy, haproxyErr := rig.RecentHAProxy(smallHAProxy)
	if err := errors.Join(nginxErr, haproxyErr); err != nil {
		return nil, err
	}
	var running []*rig.Running
	for _, program := range []rig.Proxy{rig.LBDAt(p.lbd, smallLBD), nginx, haproxy} {
		r, err := program.Start(fmt.Sprint("127.0.0.1:", b.proxies["origin"].ports[onPlain]), "{both}", b.dir+"/ecdsa.both")
		if err != nil {
			return nil, err
		}
		defer r.Stop()
		running = append(running, r)
	}
	results := map[string][]cost{}
	measure := func(i int) error {
		before := running[i].CPU()
		n, err := generator.H2load(ctx, "https://"+running[i].Addr+"/", max(p.length, time.Second), "-c1", "-m1", "--rps", "100")
		results[peers[i]] = append(results[peers[i]], cost{total: (running[i].CPU() - before) / time.Duration(max(1, n))})
		return err
	}
	if err := driver.Alternate(1, peers, measure); err != nil { // warms up
		return nil, err
	}
	clear(results)
	if err := driver.Alternate(p.rounds, peers, measure); err != nil {
		return nil, err
	}
	const rest = 10 * time.Second
	rig.Sleep(ctx, rest)
	memory := []string{"the small site's memory at rest, MiB"}
	for _, r := range running {
		memory = append(memory, fmt.Sprintf("%.0f", float64(r.ProportionalMemory())/(1<<20)))
	}
	b.beside = append(b.beside, besidePeers(smallSiteName, results), memory)
	return []verdict{{what: string(total), measured: ratio(results, "lbd", "nginx")}}, nil
}

const smallSiteName = "a small site: 100 requests a second, TLS, log"
