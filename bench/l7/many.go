package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The rows of this file compare lbd with a long configuration to lbd with a short one.
// Their proxies run only while a row is measured.

const (
	manyRoutes  = 9999
	manyRegexps = 1000
	longNginx   = "nginx, as many"
	longHAProxy = "haproxy, as many"
)

// lbdWith returns the name of an lbd with n routes or backends.
func lbdWith(n int) string { return fmt.Sprintf("lbd, %d", n) }

// kind is a criterion for routes in the syntax of each program. %d is the number of the route.
type kind struct {
	lbd         string // match
	nginxServer string // directive for each route's own server block; if empty, all routes share one block
	nginx       string // location
	haproxy     string // converter of a map
	key         string // in the map
}

var (
	byHost = kind{lbd: "host: [h%d.example]", nginxServer: "server_name h%d.example", nginx: "/",
		haproxy: "req.hdr(host),lower,map", key: "h%d.example"}
	byPrefix = kind{lbd: "path: /service-%d/", nginx: "/service-%d/", haproxy: "path,map_beg", key: "/service-%d/"}
	byRegexp = kind{lbd: `path: '~^/service-%d/[a-z]+/\d+$'`, nginx: `~ ^/service-%d/[a-z]+/\d+$`,
		haproxy: "path,map_reg", key: `^/service-%d/[a-z]+/[0-9]+$`}
)

// routed starts lbd once for each number of routes, and the peers with the largest.
// The last route is the same in all of them.
func routed(k kind, numbers ...int) func(*bench, context.Context, plan) error {
	return func(b *bench, _ context.Context, p plan) error {
		most := numbers[len(numbers)-1]
		for _, n := range numbers {
			routes := "routes:\n" + numbered("  - { match: { "+k.lbd+" }, pool: app }\n", most-n, n)
			if err := b.add(b.startPlainLBD(lbdWith(n), p.lbd, routes+`pools: { app: { backends: ["127.0.0.1:{origin}"] } }`)); err != nil {
				return err
			}
		}
		if err := b.add(b.startLongNginx(k, most)); err != nil {
			return err
		}
		return b.add(b.startLongHAProxy(k, most))
	}
}

// numbered repeats a line with the numbers of n routes.
func numbered(line string, first, n int) string {
	var all strings.Builder
	for i := range n {
		fmt.Fprintf(&all, line, first+i)
	}
	return all.String()
}

func (b *bench) startLongNginx(k kind, n int) (*proxy, error) {
	p := served(longNginx, onPlain)
	location := "location " + k.nginx + " { proxy_pass http://app; }\n"
	servers := "server { listen 127.0.0.1:{http} backlog=4096;\n" + numbered(location, 0, n) + "}\n"
	if k.nginxServer != "" {
		servers = numbered("server { listen 127.0.0.1:{http}; "+k.nginxServer+"; "+location+"}\n", 0, n)
	}
	return b.startOneNginx(p, `
  server_names_hash_max_size 65536; server_names_hash_bucket_size 128;
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;
`+servers)
}

func (b *bench) startLongHAProxy(k kind, n int) (*proxy, error) {
	p := served(longHAProxy, onPlain)
	b.file("haproxy.map", numbered(k.key+" app\n", 0, n))
	return b.startOneHAProxy(p, `
  option forwardfor
frontend web
  bind 127.0.0.1:{http}
  http-request set-header X-Forwarded-Proto http
  use_backend %[`+k.haproxy+`({dir}/haproxy.map)]`)
}

// balanced returns the row of a balancer, with one and with 10 000 backends. All are the origin.
func balanced(balancer string) row {
	const most = 10_000
	start := func(b *bench, ctx context.Context, p plan) error {
		before, err := b.accepted()
		if err != nil {
			return err
		}
		for _, n := range []int{1, most} {
			if err := b.add(b.startPlainLBD(lbdWith(n), p.lbd, poolOf(balancer, n))); err != nil {
				return err
			}
		}
		return rig.Until(ctx, time.Minute, func() error {
			now, err := b.accepted()
			if err == nil && now-before <= most {
				err = fmt.Errorf("%d connections to %d backends", now-before, most)
			}
			return err
		})
	}
	return row{name: "many backends: 10 000, " + balancer, load: wrk, on: onPlain, path: "/", start: start,
		who: []string{lbdWith(1), lbdWith(most)}, subject: lbdWith(most), targets: []target{{total, lbdWith(1), 1.2, 0}}}
}

// poolOf returns a route to n backends. Requests have no X-Key, so that the balancers that hash
// it spread them.
func poolOf(balancer string, n int) string {
	var backends []string
	for i := range n {
		backends = append(backends, fmt.Sprintf(`"127.1.%d.%d:{origin-any}"`, i/250, i%250+1))
	}
	hash := ""
	if balancer == "maglev" || balancer == "ring_hash" {
		hash = "hash: { header: X-Key }, "
	}
	return "routes: [ { pool: app } ]\npools: { app: { balance: " + balancer + ", " + hash +
		"connections: { min_idle: 1 }, backends: [" + strings.Join(backends, ", ") + "] } }"
}
