// Command programs measures what it costs to write a proxy in Go on Cirque: the CPU time per request of the example tenants,
// of a handler and of middlewares, and the memory for ever new addresses of backends.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/programtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	loadCore, proxyCore = 0, 1
	connections         = 64
	tenants, backends   = 10_000, 100
)

var (
	builds    = driver.BuildFlags()
	rounds    = driver.RoundFlags(7, 2*time.Second)
	only      = driver.OnlyFlag()
	addresses = flag.Int("addresses", 1_000_000, "distinct backends for the row on memory")
	load      = rig.Generator{Core: loadCore}
)

func main() { driver.Main(run) }

// A subject is a running proxy.
type subject struct {
	name   string
	pid    int
	url    string
	target float64 // highest ratio of the first subject's cost to this one's; 0: none
}

// bench has the servers of a run. Its methods do nothing after the first error.
type bench struct {
	site    *programtest.Site
	origin  string
	running []*rig.Running
	table   *driver.Table
	err     error
}

func run() error {
	site, err := programtest.Build(".")
	if err != nil {
		return err
	}
	defer site.Close()
	page, stock, own := strings.Repeat("x", 1024), builds.LBD, site.Dir+"/subject"
	b := &bench{site: site, origin: "127.0.0.1:1"}
	defer b.stop()
	b.err = errors.Join(exec.Command("go", "build", "-o", own, "./bench/programs/subject").Run(),
		os.WriteFile(site.Dir+"/large", make([]byte, 1<<20), 0o644))
	origin := b.start("origin", rig.Nginx("4096", "server { listen {port} backlog=4096; location / { return 200 "+page+"; } "+
		"location /large { sendfile on; root "+site.Dir+"; } }").Pinned(loadCore))
	b.origin = strings.TrimSuffix(strings.TrimPrefix(origin.url, "http://"), "/")
	b.table = driver.NewTable("1 KiB over HTTP/1", "µs of CPU per request", "beside", "its µs", "ratio")

	if only("tenants") {
		b.compareTenants()
	}
	plain := b.lbd("stock lbd", stock, "pool: app")
	if only("stock lbd") && builds.Against != "" {
		older := b.lbd("the older build", builds.Against, "pool: app")
		older.target = 1.02
		b.compare(nil, plain, older)
	}
	b.compareFilters(own, plain)
	b.compareHandlers(own, plain)
	tables := []*driver.Table{b.table}
	if only("memory") {
		tables = append(tables, b.measureMemory(b.lbd("memory", own, "filters: [scatter]")))
	}
	if b.err != nil {
		return b.err
	}
	return driver.Verdict(tables...)
}

func (b *bench) start(name string, p *rig.Proxy) subject {
	if b.err != nil {
		return subject{}
	}
	p.Log = b.site.Dir + "/log"
	r, err := p.Start(b.origin)
	if err != nil {
		b.err = fmt.Errorf("%w\n%s", err, rig.LogTail(p.Log))
		return subject{}
	}
	b.running = append(b.running, r)
	return subject{name: name, pid: r.Pid, url: "http://" + r.Addr + "/"}
}

func (b *bench) stop() {
	for _, r := range b.running {
		r.Stop()
	}
}

// lbd starts a binary with the keys of one route.
func (b *bench) lbd(name, binary, route string) subject {
	return b.lbdWith(name, binary, `listeners: { web: { bind: "127.0.0.1:{port}" } }
pools: { app: { backends: ["{origin}"] } }
routes: [ { `+route+" } ]\n")
}

func (b *bench) lbdWith(name, binary, objects string) subject {
	return b.start(name, rig.LBDAt(binary, rig.LBD(objects).Config).Pinned(proxyCore))
}

// compareFilters measures what a program's filters cost, including the copies that they work on.
func (b *bench) compareFilters(binary string, stock subject) {
	for _, row := range []struct{ name, route, path string }{
		{"a filter that sets a header", "filters: [phase], pool: app", ""},
		{"a body phase over 1 MiB", "filters: [body], pool: app", "large"},
	} {
		if !only(row.name) {
			continue
		}
		all := []subject{b.lbd(row.name, binary, row.route), stock}
		for i := range all {
			all[i].url += row.path
		}
		b.compare(nil, all...)
	}
}

// compareHandlers measures net/http code in lbd beside the same code on net/http alone.
func (b *bench) compareHandlers(binary string, stock subject) {
	for _, row := range []struct{ name, route, alone string }{
		{"net/http: a handler in place of the backend", "filters: [handler]", "127.0.0.1:{port}"},
		{"net/http: five middlewares before a pool", "filters: [five]", "127.0.0.1:{port} {origin}"},
	} {
		if !only(row.name) {
			continue
		}
		alone := rig.Proxy{Name: "subject", Config: row.alone,
			Command: func(_, file string) *exec.Cmd { return exec.Command(binary, "net/http", file) }}
		b.compare(nil, b.lbd(row.name, binary, row.route), b.start("net/http alone", alone.Pinned(proxyCore)), stock)
	}
}

// compareTenants sends each request for another host, over TLS. Stock lbd has a route for each backend.
func (b *bench) compareTenants() {
	_, port, _ := net.SplitHostPort(b.origin)
	all, routes, pools := map[string]string{"localhost": b.origin}, "routes:\n", "pools:\n"
	for k := range backends {
		var hosts []string
		address := fmt.Sprintf("127.0.1.%d:%s", k+1, port)
		for i := k; i < tenants; i += backends {
			hosts = append(hosts, fmt.Sprintf("t%d.example", i))
			all[hosts[len(hosts)-1]] = address
		}
		routes += fmt.Sprintf("  - { match: { host: [%s] }, pool: p%d }\n", strings.Join(hosts, ", "), k)
		pools += fmt.Sprintf("  p%d: { backends: [%q] }\n", k, address)
	}
	script := b.site.Dir + "/hosts.lua"
	db, err := b.site.StartDatabase(all)
	b.err = errors.Join(b.err, err, os.WriteFile(script, fmt.Appendf(nil,
		`function request() return "GET / HTTP/1.1\r\nHost: t" .. math.random(0, %d) .. ".example\r\n\r\n" end`, tenants-1), 0o644))
	program := func(name, binary string, target float64) subject {
		if b.err != nil {
			return subject{}
		}
		p, err := b.site.Start(binary, proxyCore, "DATABASE_URL="+db.URL)
		if err != nil {
			b.err = err
			return subject{}
		}
		return subject{name, p.Supervisor.Process.Pid, "https://localhost" + strings.TrimPrefix(p.Addr, "127.0.0.1"), target}
	}
	stock := b.lbdWith("stock lbd with the same hosts", builds.LBD, routes+pools+
		`listeners: { web: { bind: "127.0.0.1:{port}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } } }`)
	stock.url, stock.target = strings.Replace(stock.url, "http", "https", 1), 1.15
	b.compare([]string{"-s", script}, program("10 000 tenants, TLS", "tenants", 0),
		program("httputil.ReverseProxy", "reverseproxy", 0.4), stock)
}

// compare prints a row for the first subject beside each other one. The ratio is the median of those in the rounds.
func (b *bench) compare(wrkFlags []string, all ...subject) {
	if b.err != nil {
		return
	}
	var names []string
	for _, s := range all {
		names = append(names, s.name)
	}
	costs := make([][]float64, len(all))
	b.err = driver.Alternate(rounds.Count, names, func(i int) error {
		before := rig.UsageOf(rig.Family(all[i].pid)).Total
		n, err := load.Wrk(context.Background(), connections, all[i].url, rounds.Length, wrkFlags...)
		used := rig.UsageOf(rig.Family(all[i].pid)).Total - before
		costs[i] = append(costs[i], used.Seconds()*1e6/float64(n))
		return err
	})
	for i := 1; i < len(all) && b.err == nil; i++ {
		var ratios []float64
		for round, cost := range costs[i] {
			ratios = append(ratios, costs[0][round]/cost)
		}
		ratio := rig.Median(ratios)
		b.table.Row(all[i].target == 0 || ratio <= all[i].target, names[0], driver.Cell("%.1f", rig.Median(slices.Clone(costs[0]))),
			names[i], driver.Cell("%.1f", rig.Median(costs[i])), driver.Cell("%.2f", ratio))
	}
}

// measureMemory prints the highest resident size during each quarter of the addresses. The last may exceed the second by a fifth,
// because the garbage collector makes it swing.
func (b *bench) measureMemory(s subject) *driver.Table {
	table := driver.NewTable("distinct addresses", "MiB")
	_, port, _ := net.SplitHostPort(b.origin)
	var peaks [4]int64
	for quarter, sent := 0, 0; quarter < len(peaks) && b.err == nil; {
		var n int
		n, b.err = load.Wrk(context.Background(), connections, s.url+"?"+port, rounds.Length)
		sent += n
		peaks[quarter] = max(peaks[quarter], rig.Resident(rig.Family(s.pid)))
		if sent >= *addresses/4*(quarter+1) {
			table.Row(quarter < 3 || peaks[3] <= peaks[1]*6/5, fmt.Sprint(sent), fmt.Sprint(peaks[quarter]>>20))
			quarter++
		}
	}
	return table
}
