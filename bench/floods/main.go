// Command floods attacks lbd, nginx and HAProxy with floods of frames and slow clients,
// and measures the effect on other clients, the bystanders.
//
//	go run ./bench/floods [-peer lbd] [-only PING] [-connections 1000]
//
// Each row has the ends of the attackers' connections, the bytes that they sent, the growth
// of the proxy's memory, and the failures and the 99th percentile of the bystanders: without
// an attack, during an attack on a server beside the proxy, and during the attack on the
// proxy. A proxy fails a row if an attack is not ended, if its memory grows out of proportion
// or is not released, if a bystander gets no response, or if the 99th percentile is three
// times that of the other two measurements. The exit status is 1 if lbd fails a row.
//
// A second table (-only overload) has well-behaved clients above the configured limits; see overload.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"log"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// options bound an attack in time and count.
type options struct {
	attackers   int           // connections at once that send frames
	length      time.Duration // of a flood
	connections int           // slow connections at once
	hold        time.Duration // timeout of a slow connection
}

func main() {
	var o options
	flag.IntVar(&o.attackers, "attackers", 4, "number of connections of a flood of frames")
	flag.DurationVar(&o.length, "length", 3*round, "duration of a flood of frames")
	flag.IntVar(&o.connections, "connections", 5000, "number of slow connections, at most 5000")
	flag.DurationVar(&o.hold, "hold", 50*time.Second, "timeout of a slow connection")
	peer := flag.String("peer", "", "attack only this one: lbd, nginx or haproxy")
	only := driver.OnlyFlag()
	driver.Main(func() error { return run(o, *peer, only) })
}

func run(o options, peer string, only func(string) bool) error {
	o.connections = min(o.connections, 5000)
	origin, err := startOrigin()
	if err != nil {
		return fmt.Errorf("serve the origin: %w", err)
	}
	defer origin.Close()
	attacked := driver.NewTable("attack", "proxy", "connections and their end", "sent", "memory grew", "came back to",
		"bystanders failed", "their p99 (no attack, attack on another server)", "")
	err = forEach(proxies, peer, attacks, func(p *rig.Proxy, a attack) error {
		if !only(a.name) {
			return nil
		}
		return a.visit(attacked, o, p, origin.Addr)
	})
	if err != nil {
		return err
	}
	fmt.Println()
	overloaded := driver.NewTable("overload", "proxy", "offered", "successful/s", "rejected", "no response", "p99", "earlier clients: failed, p99", "")
	err = forEach(limited, peer, overloads, func(p *rig.Proxy, o overload) error {
		if !only("overload: "+o.name) || o.pairs(p) == nil {
			return nil
		}
		return o.visit(overloaded, p, origin.Addr)
	})
	if err != nil {
		return err
	}
	return driver.Verdict(attacked, overloaded)
}

// forEach visits all rows with each selected proxy. It skips nginx or HAProxy if they cannot run, but never lbd.
func forEach[Row any](proxies []rig.Proxy, peer string, rows []Row, visit func(*rig.Proxy, Row) error) error {
	for _, p := range proxies {
		if peer != "" && p.Name != peer {
			continue
		}
		for _, row := range rows {
			if err := visit(&p, row); err != nil && p.Name == "lbd" {
				return err
			} else if err != nil {
				log.Printf("skip %s: %v", p.Name, err)
				break
			}
		}
	}
	return nil
}

// visit attacks a new process of a proxy, and adds the row.
func (a *attack) visit(table *driver.Table, o options, p *rig.Proxy, origin string) error {
	r, err := p.Start(origin)
	if err != nil {
		return err
	}
	defer r.Stop()
	res := a.run(o, r, origin)
	wrong := strings.Trim(res.wrong()+"; "+res.late(), "; ")
	table.Row(wrong == "" || p.Name != "lbd", a.name, p.Name, res.ends.String(), size(res.sent), size(res.grew), size(res.stays),
		fmt.Sprintf("%d of %d", res.attacked.failed, res.attacked.requests),
		fmt.Sprintf("%v (%v, %v)", ms(res.attacked.p99), ms(res.calm.p99), ms(res.beside.p99)), cmp.Or(wrong, "held"))
	return nil
}

func ms(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

func size(n int64) string {
	switch {
	case n >= 1<<20 || n <= -1<<20:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.0f KiB", float64(n)/(1<<10))
}

var proxies = []rig.Proxy{
	rig.LBD(`
listeners: { web: { bind: "127.0.0.1:{port}" } }
routes: [ { pool: app } ]
pools: { app: { backends: ["{origin}"], connections: { per_backend: 20000 } } }
`),
	rig.Nginx("18000", `
  server {
    listen 127.0.0.1:{port} backlog=4096;
    listen 127.0.0.1:{h2} http2 backlog=4096;
    location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_request_buffering off; }
  }`),
	rig.HAProxy("maxconn 8192", "", `
frontend web
  bind 127.0.0.1:{port}
  bind 127.0.0.1:{h2} proto h2
  default_backend app
`),
}
