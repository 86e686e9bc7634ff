package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	routes, idle              = 10_000, 10_000
	reloadRounds, reloadRound = 3, 10 * time.Second
)

func eachRoute(format string) string {
	var text strings.Builder
	for i := range routes {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func subjects(hostMap string) ([]rig.Proxy, error) {
	// A reload replaces the first route.
	lbd := rig.LBDAt(builds.LBD, rig.LBD(`
limits: { per_client: off }
listeners: { web: { bind: "127.0.0.1:{port}" } }
pools: { app: { backends: ["{origin}"] } }
routes:
`+eachRoute("  - { match: { host: h%d.example }, pool: app }\n")).Config)
	lbd.Reload = syscall.SIGHUP
	withoutGC := lbd
	withoutGC.Name, withoutGC.Command = "lbd without garbage collection", func(dir, file string) *exec.Cmd {
		return exec.Command("env", append([]string{"GOGC=off"}, lbd.Command(dir, file).Args...)...)
	}
	nginx, err := rig.RecentNginx(rig.Nginx("15000", `map_hash_max_size 65536; map_hash_bucket_size 128; keepalive_requests 100000000;
map $host $pool { `+eachRoute("h%d.example app;\n")+` }
server {
  listen 127.0.0.1:{port} backlog=4096;
  location = /metrics { stub_status; }
  location / { proxy_pass http://$pool; proxy_http_version 1.1; proxy_set_header Connection ""; }
}`).Config)
	if err != nil {
		return nil, err
	}
	haproxy, err := rig.RecentHAProxy(rig.HAProxy("maxconn 12000\n  no strict-limits", "", `
frontend web
  bind 127.0.0.1:{port}
  http-request use-service prometheus-exporter if { path /metrics }
  use_backend %[req.hdr(host),map(`+hostMap+`)]
`).Config, "-W", "-q")
	return []rig.Proxy{lbd, withoutGC, nginx, haproxy}, errors.Join(err,
		os.WriteFile(hostMap, []byte(eachRoute("h%d.example app\n")), 0o644))
}

// duringReloads measures a proxy that has 10 000 routes and 10 000 idle connections, is scraped every second and reloads
// every five. Requests arrive at 30 % of the rate that the slowest proxy can serve. The first row has no proxy.
func duringReloads(dir string) error {
	all, err := subjects(dir + "/hosts")
	if err != nil {
		return err
	}
	origin, err := rig.TCPOrigin(func(c net.Conn) {
		defer c.Close()
		for in := make([]byte, 4096); readHead(c, in) == nil; {
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		}
	})
	if err != nil {
		return err
	}
	with := func(p rig.Proxy, use func(*rig.Running) error) error {
		p.Log = dir + "/log"
		r, err := p.Pinned(0).Start(origin.Addr)
		if err != nil {
			return fmt.Errorf("%w\n%s", err, rig.LogTail(p.Log))
		}
		defer r.Stop()
		return use(r)
	}
	names, rate := []string{"no proxy"}, math.Inf(1)
	for _, p := range all {
		names = append(names, p.Name)
		if err := with(p, func(r *rig.Running) error {
			c := newClients(r.Addr, 64)
			defer c.close()
			n, err := rig.RepeatFor(64, 2*time.Second, func(int) error { return c.request() })
			rate = min(rate, 0.3*float64(n)/2)
			return err
		}); err != nil {
			return err
		}
	}
	times := make([][]time.Duration, len(names))
	if err := driver.Alternate(reloadRounds, names, func(i int) error {
		runtime.GC()
		if i == 0 {
			return sendPlain(origin.Addr, rate, &times[0])
		}
		return with(all[i-1], func(r *rig.Running) error { return measure(all[i-1], r, rate, &times[i]) })
	}); err != nil {
		return err
	}
	table := driver.NewTable(fmt.Sprintf("ms at %.0f requests/s", rate), "p50", "p99", "p99.9")
	for i, name := range names {
		ms := func(q float64) string { return fmt.Sprintf("%.2f", 1000*rig.Quantile(times[i], q).Seconds()) }
		table.Row(true, name, ms(0.5), ms(0.99), ms(0.999))
	}
	return driver.Verdict(table)
}

// measure opens the idle connections, and sends requests during scrapes and reloads.
func measure(p rig.Proxy, r *rig.Running, rate float64, times *[]time.Duration) (err error) {
	waiting := newClients(r.Addr, idle)
	defer waiting.close()
	for i := 0; i < idle && err == nil; i++ {
		err = waiting.request()
	}
	sent := make(chan error)
	go func() { sent <- sendPlain(r.Addr, rate, times) }()
	for second := 1; second < int(reloadRound.Seconds()) && err == nil && !*quiet; second++ {
		time.Sleep(time.Second)
		if strings.HasPrefix(p.Name, "lbd") {
			_, err = rig.NewNode(builds.LBD, r.Dir).Metrics()
		} else {
			err = rig.Probe{Client: http.DefaultClient, URL: "http://" + r.Addr + "/metrics"}.Get()
		}
		if second%5 == 2 {
			text, _ := os.ReadFile(r.File)
			err = errors.Join(err, os.WriteFile(r.File, bytes.Replace(text, []byte("h0."), []byte("hh0."), 1), 0),
				syscall.Kill(r.Pid, p.Reload))
		}
	}
	return errors.Join(err, <-sent)
}

func sendPlain(addr string, rate float64, times *[]time.Duration) error {
	c := newClients(addr, 128)
	defer c.close()
	return send(rate, reloadRound, c.request, times)
}

// clients uses its connections in turn. nil stands for one that is not open.
type clients struct {
	addr string
	free chan net.Conn
}

func newClients(addr string, n int) *clients {
	c := &clients{addr, make(chan net.Conn, n)}
	for range n {
		c.free <- nil
	}
	return c
}

// request is repeated on a new connection, since a reload of the peers closes the old ones.
func (c *clients) request() (err error) {
	conn, in := <-c.free, make([]byte, 512)
	defer func() { c.free <- conn }()
	for range 3 {
		if conn == nil {
			if conn, err = net.Dial("tcp", c.addr); err != nil {
				return err
			}
		}
		fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: h%d.example\r\n\r\n", 1+rand.IntN(routes-1))
		if err = readHead(conn, in); err == nil {
			break
		}
		conn.Close()
		conn = nil
	}
	if err == nil && !bytes.HasPrefix(in, []byte("HTTP/1.1 200")) {
		return fmt.Errorf("got %.30q", in)
	}
	return err
}

func (c *clients) close() {
	for range cap(c.free) {
		if conn := <-c.free; conn != nil {
			conn.Close()
		}
	}
}

func readHead(c net.Conn, in []byte) (err error) {
	c.SetReadDeadline(time.Now().Add(time.Minute))
	for have, n := 0, 0; err == nil && !bytes.Contains(in[:have], []byte("\r\n\r\n")); have += n {
		n, err = io.ReadAtLeast(c, in[have:], 1)
	}
	return err
}
