package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// hosting is a node with many sites. Each site has a host name, a P-256 certificate, and a pool of two
// backends that are checked over HTTP. One nginx is behind all their addresses.
type hosting struct {
	sites    int
	dir      string // has the certificates
	origin   string // the backends' port
	interval string // of the checks
}

const (
	hostingReloads = 20 // each adds a site
	// restTime is the duration for which the CPU time at rest is measured, a multiple of the checks' interval.
	restTime = 6 * time.Second
)

// hostingCosts are the results of one program, with a value for each round. Memory is in MiB.
type hostingCosts struct {
	start                      []float64 // ms of CPU time until the last site responds
	rest                       []float64 // % of a core
	memory                     []float64
	afterRequests, afterReload []float64 // only the first round measures them, because that takes longer than the rest
}

// withHosting starts the origin and writes the files for a comparison.
func withHosting(sites int, interval string, compare func(hosting) (*driver.Table, error)) (*driver.Table, error) {
	dir, err := os.MkdirTemp("", "scale-hosting-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	nginx := rig.NginxAt("nginx", hostingOrigin)
	origin, err := nginx.Start("", "{files}", dir)
	if err != nil {
		return nil, err
	}
	defer origin.Stop()
	_, port, _ := net.SplitHostPort(origin.Addr)
	h := hosting{sites, dir, port, interval}
	if err := h.writeFiles(); err != nil {
		return nil, err
	}
	return compare(h)
}

// programs returns lbd, HAProxy with these flags, and an older lbd if against names one.
func (h hosting) programs(binary, against string, flags ...string) ([]string, []rig.Proxy, error) {
	haproxy, err := rig.RecentHAProxy(h.haproxy(), append(flags, "-db")...)
	haproxy.Log = filepath.Join(h.dir, "haproxy.log")
	names, programs := []string{"lbd", "HAProxy"}, []rig.Proxy{rig.LBDAt(binary, h.lbd()), haproxy}
	if against != "" {
		names, programs = append(names, "older lbd"), append(programs, rig.LBDAt(against, h.lbd()))
	}
	return names, programs, err
}

// compareAtRest compares the costs of the programs without traffic.
func (h hosting) compareAtRest(binary, against string, rounds int) (*driver.Table, error) {
	names, programs, err := h.programs(binary, against)
	if err != nil {
		return nil, err
	}
	var costs [3]hostingCosts
	if err := driver.Alternate(rounds, names, func(i int) error { return h.measure(programs[i], &costs[i]) }); err != nil {
		return nil, err
	}
	return hostingTable(h.sites, costs[0], costs[1], costs[2]), nil
}

func hostingTable(sites int, own, haproxy, older hostingCosts) *driver.Table {
	table := driver.NewTable(fmt.Sprintf("%d sites", sites), "lbd", "HAProxy", "older lbd", "lbd / HAProxy, or else / older", "target")
	row := func(what string, own, haproxy, older, other []float64, target float64) {
		ratio := 0.0
		if len(other) > 0 {
			ratio = rig.Median(own) / rig.Median(other)
		}
		table.Row(ratio <= target, what, driver.Spread(own), driver.Spread(haproxy), driver.Spread(older),
			driver.Cell("%.2f", ratio), fmt.Sprintf("%.2f", target))
	}
	row("% of a core at rest", own.rest, haproxy.rest, older.rest, haproxy.rest, 1.2)
	row("MiB at rest", own.memory, haproxy.memory, older.memory, haproxy.memory, 1.2)
	row("ms of CPU for the start", own.start, haproxy.start, older.start, haproxy.start, 1.8)
	row("MiB after requests to each site", own.afterRequests, haproxy.afterRequests, older.afterRequests, haproxy.afterRequests, 2.8)
	row(fmt.Sprintf("MiB after %d reloads", hostingReloads), own.afterReload, nil, older.afterReload, older.afterReload, 1)
	return table
}

// measure adds one round to the costs of a program.
func (h hosting) measure(p rig.Proxy, c *hostingCosts) error {
	r, err := p.Start("")
	if err != nil {
		return err
	}
	defer r.Kill()
	if err := awaitSite(r, h.sites-1); err != nil {
		return err
	}
	c.start = append(c.start, 1000*r.CPU().Seconds())
	time.Sleep(releaseTime - restTime/2)
	before, began := r.CPU(), time.Now()
	time.Sleep(restTime)
	c.rest = append(c.rest, 100*(r.CPU()-before).Seconds()/time.Since(began).Seconds())
	c.memory = append(c.memory, mebibytes(r))
	if c.afterRequests != nil {
		return nil
	}
	if err := h.visit(r); err != nil {
		return err
	}
	time.Sleep(releaseTime)
	c.afterRequests = []float64{mebibytes(r)}
	if p.Name != "lbd" {
		return nil
	}
	return h.measureReloads(r, c)
}

// visit sends requests to each site.
func (h hosting) visit(r *rig.Running) error {
	const connections = 2 // for each site; the kernel selects their workers
	var visitors errgroup.Group
	visitors.SetLimit(4)
	for i := range connections * h.sites {
		visitors.Go(func() error { return awaitSite(r, i/connections) })
	}
	return visitors.Wait()
}

// measureReloads measures the memory of lbd at rest after the reloads.
func (h hosting) measureReloads(r *rig.Running, c *hostingCosts) error {
	for site := h.sites; site < h.sites+hostingReloads; site++ {
		text, err := os.ReadFile(r.File)
		if err != nil {
			return err
		}
		err = errors.Join(os.WriteFile(r.File, []byte(h.withSites(string(text), site, site+1)), 0o644),
			adminOf(r).Change("/v1/config/reload", ""))
		if err == nil {
			err = awaitSite(r, site)
		}
		if err != nil {
			return err
		}
	}
	time.Sleep(releaseTime)
	c.afterReload = []float64{mebibytes(r)}
	return nil
}

func mebibytes(r *rig.Running) float64 { return float64(r.ProportionalMemory()) / (1 << 20) }

func siteName(site int) string { return fmt.Sprintf("h%d.example", site) }

// awaitSite returns when a request for a site, on a new connection, reaches the origin.
func awaitSite(r *rig.Running, site int) error {
	return awaitResponse(transportTo(site), "https", r.Addr, siteName(site))
}

func transportTo(site int) *http.Transport {
	return &http.Transport{
		TLSClientConfig: &tls.Config{ServerName: siteName(site), InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}}
}

func (h hosting) certificate(site int) string { return filepath.Join(h.dir, siteName(site)+".pem") }

func (h hosting) backend(site, index int) string {
	return fmt.Sprintf("127.%d.%d.%d:%s", 1+site/250, site%250, index, h.origin)
}

// writeFiles writes the certificates, the two lists that HAProxy reads, and the download.
func (h hosting) writeFiles() error {
	var certificates, hosts []byte
	for site := range h.sites + hostingReloads {
		pair := certtest.SelfSigned(60*24*time.Hour, siteName(site))
		if err := os.WriteFile(h.certificate(site), append(pair.Cert, pair.Key...), 0o600); err != nil {
			return err
		}
		if site < h.sites {
			certificates, hosts = fmt.Appendln(certificates, h.certificate(site)), fmt.Appendf(hosts, "%s p%d\n", siteName(site), site)
		}
	}
	return errors.Join(os.WriteFile(filepath.Join(h.dir, "certificates"), certificates, 0o600),
		os.WriteFile(filepath.Join(h.dir, "hosts"), hosts, 0o600), os.WriteFile(filepath.Join(h.dir, "download"), make([]byte, 1<<20), 0o600))
}

// hostingOrigin listens on all addresses, because each backend has its own in 127.0.0.0/8. A download takes minutes.
const hostingOrigin = `daemon off; master_process off; pid nginx.pid; error_log /dev/null crit;
worker_rlimit_nofile 20000; events { worker_connections 19000; }
http {
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
  server { listen {port} backlog=4096; location / { return 200; } location = /download { root {files}; limit_rate 4k; } }
}`

func (h hosting) lbd() string {
	return h.withSites(rig.LBDWith(2, `listeners:
  web:
    bind: "127.0.0.1:{port}"
    protocol: https
    tls:
      certificates:
routes:
pools:
`).Config, 0, h.sites)
}

// withSites adds the sites [from, to) to a configuration of lbd.
func (h hosting) withSites(text string, from, to int) string {
	var certificates, routes, pools strings.Builder
	for site := from; site < to; site++ {
		fmt.Fprintf(&certificates, "        - { cert: %[1]s, key: %[1]s }\n", h.certificate(site))
		fmt.Fprintf(&routes, "  - { match: { host: %s }, pool: p%d }\n", siteName(site), site)
		fmt.Fprintf(&pools, "  p%d: { check: { http: /healthz, interval: %s }, backends: [%q, %q] }\n",
			site, h.interval, h.backend(site, 1), h.backend(site, 2))
	}
	return strings.NewReplacer("routes:\n", certificates.String()+"routes:\n", "pools:\n", routes.String()+"pools:\n").Replace(text) +
		pools.String()
}

func (h hosting) haproxy() string {
	text := fmt.Appendf(nil, `global
  nbthread 2
  maxconn 2000
  no strict-limits
  stats socket %[1]s/admin.sock level admin
  stats timeout 5m
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  option httpchk GET /healthz
  default-server check inter %[2]s
frontend web
  bind 127.0.0.1:{port} ssl crt-list %[1]s/certificates
  use_backend %%[req.hdr(host),map(%[1]s/hosts)]
`, h.dir, h.interval)
	for site := range h.sites {
		text = fmt.Appendf(text, "backend p%d\n  server a %s\n  server b %s\n", site, h.backend(site, 1), h.backend(site, 2))
	}
	return string(text)
}
