package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type proxy struct {
	*rig.Running
	secure string // the URL of its listener with TLS
}

// site is a folder with the programs that serve it.
type site struct {
	dir               string
	running           []*rig.Running
	lbd, nginx, older *proxy
}

// startSite returns a site that the caller stops, also after an error.
func startSite() (s *site, err error) {
	s = new(site)
	s.dir, err = os.MkdirTemp("", "files")
	if err != nil {
		return s, err
	}
	peer := rig.NginxAt(*nginx, nginxConfig)
	if *nginx == "" {
		peer, err = rig.RecentNginx(nginxConfig)
	}
	err = errors.Join(err, s.write())
	if err != nil {
		return s, err
	}
	origin, err := rig.Nginx("4096", "server { listen 127.0.0.1:{port}; return 200 ok; }").Pinned(loadCore).Start("127.0.0.1:1")
	if err != nil {
		return s, err
	}
	s.running = append(s.running, origin)
	start := func(program rig.Proxy, beside string) *proxy {
		addr := rig.FreeAddr()
		r, failed := program.Pinned(proxyCore).Start(origin.Addr, "{tls}", addr, "{www}", s.dir, "{beside}", beside)
		if failed == nil {
			s.running = append(s.running, r)
		}
		err = errors.Join(err, failed)
		return &proxy{r, "https://" + addr}
	}
	precompressed := "{ folder: " + s.dir + ", precompressed: true }"
	s.lbd, s.nginx = start(rig.LBDAt(builds.LBD, lbdConfig), precompressed), start(peer, "")
	if builds.Against != "" {
		s.older = start(rig.LBDAt(builds.Against, lbdConfig), precompressed)
	}
	return s, err
}

func (s *site) stop() {
	for _, r := range s.running {
		r.Stop()
	}
	os.RemoveAll(s.dir)
}

const (
	modified       = "Mon, 05 Jan 2026 12:00:00 GMT"
	differentFiles = 100_000
)

func nameOf(i int) string { return fmt.Sprintf("%d/%d.png", i%100, i) }

func (s *site) write() error {
	script := exec.Command("sh", "-ec", `umask 022; go=$(go env GOROOT); cd "$0"; chmod 755 .; mkdir $(seq 0 99)
head -c 2K /dev/urandom >icon.png; head -c 100K /dev/urandom >picture.jpg; head -c 16M /dev/urandom >video.mp4
cat "$go"/src/net/http/*.go | head -c 1M >bundle.js; gzip -9k bundle.js; touch -d "$1" *`, s.dir, modified)
	if out, err := script.CombinedOutput(); err != nil {
		return fmt.Errorf("write the files: %w\n%s", err, out)
	}
	for i := 0; i < differentFiles && only(manyFiles); i++ {
		if err := os.WriteFile(filepath.Join(s.dir, nameOf(i)), make([]byte, 2<<10), 0o644); err != nil {
			return err
		}
	}
	return nil
}

const lbdConfig = `
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: 1, threads: 1 }
fastpath: { mode: off }
log: { level: error, access: "{dir}/access.log", format: combined }
admin: { http: "off" }
listeners:
  web: { bind: "127.0.0.1:{port}" }
  tls: { bind: "{tls}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
routes:
  - { match: { path: /static }, filters: [compress], files: "{www}" }
  - { match: { path: /beside }, filters: [compress], files: {beside} }
  - pool: app
pools: { app: { backends: ["{origin}"] } }
`

const nginxConfig = `
daemon off; worker_processes 1; worker_rlimit_nofile 4096; pid {dir}/nginx.pid; error_log stderr crit;
events { worker_connections 1024; }
http {
  access_log {dir}/access.log combined buffer=64k; keepalive_requests 1000000000;
  client_body_temp_path {dir}/b; proxy_temp_path {dir}/p; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  sendfile on; tcp_nopush on; open_file_cache max=1000; gzip_static on;
  ssl_protocols TLSv1.3; ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/cert.key;
  server {
    listen 127.0.0.1:{port}; listen {tls} ssl http2;
    location /static/ { alias {www}/; }
    location /beside/ { alias {www}/; }
  }
}
`
