package main

import (
	"fmt"
	"time"
)

func poolRows() []row {
	buffered := func(name string, l load, h haproxyGaps) row {
		return row{name: "buffer, " + name, load: l, lbd: lbdGaps{pool: "buffer: true"}, haproxy: h}
	}
	all := []row{
		buffered("an upload of 2 kB", load{size: 2000, connections: 8}, haproxyGaps{frontend: "option http-buffer-request"}),
		buffered("an upload of 100 kB", load{size: 100_000, connections: 8}, notInHAProxy),
		buffered("an upload of 1 MB", load{size: 1_000_000, connections: 8}, notInHAProxy),
		buffered("a response of 60 kB", load{body: "page"}, notInHAProxy),
	}
	for _, n := range []int{3, 1000} {
		spread := load{target: "/{n}"}
		add := func(name string, r row) {
			r.name, r.backends, r.before = fmt.Sprintf("%s, %d backends", name, n), n, []load{{target: "/{n}", count: 10 * n}}
			all = append(all, r)
		}
		sticky := row{load: load{has: "Set-Cookie"}, lbd: lbdGaps{pool: "sticky: edge"}, nginx: nginxGaps{upstream: "sticky cookie edge;"},
			haproxy: haproxyGaps{backend: "cookie edge insert indirect", server: "cookie c{i}"}}
		add("sticky, a new session", sticky)
		sticky.sticky, sticky.has = true, ""
		add("sticky, a known session", sticky)

		const byPath, hashed, hashedInHAProxy = `, hash: { key: "{path}" }`, "hash $uri consistent;", "uri\n  hash-type consistent"
		for _, b := range []struct{ name, lbd, nginx, haproxy string }{
			{"ewma", "", "least_conn;", "leastconn"}, {"round_robin", "", "", "roundrobin"}, {"least_request", "", "least_conn;", "leastconn"},
			{"random", "", "random;", "random"}, {"first", "", "", "first"},
			{"maglev", byPath, hashed, hashedInHAProxy}, {"ring_hash", byPath, hashed, hashedInHAProxy},
		} {
			add(b.name, row{load: spread, lbd: lbdGaps{pool: "balance: " + b.name + b.lbd},
				nginx: nginxGaps{upstream: b.nginx, lacks: b.name == "first"}, haproxy: haproxyGaps{backend: "balance " + b.haproxy}})
		}
	}
	return all
}

// observingRows are about logs, traces, metrics and checks.
func observingRows() []row {
	traced := func(share string) row {
		return row{name: "traces of " + share, load: load{query: "&need=traceparent"}, nginx: notInNginx, haproxy: notInHAProxy,
			lbd: lbdGaps{top: `trace: { to: "http://{other}", share: ` + share + ` }`}, sideRequests: true, settle: 5 * time.Second}
	}
	scraped := func(encoding string) row {
		return row{name: "/metrics with 1 000 backends, " + encoding, target: 2.5, backends: 1000, scrape: true, nginx: notInNginx,
			load: load{target: "/metrics", encodings: encoding, connections: 1, any: true}, before: []load{{count: 10_000}},
			lbd: lbdGaps{top: `admin: { http: "{admin}" }`, pool: "check: { http: /, interval: 1h }"},
			haproxy: haproxyGaps{server: "check inter 1h",
				top: "frontend admin\n  bind {admin}\n  http-request use-service prometheus-exporter"}}
	}
	atRest := overTLS(row{name: "a second at rest, 3 checked backends", target: 2.5, backends: 3, load: load{client: resting}, settle: 20 * time.Second,
		lbd: lbdGaps{pool: "check: { http: / }"}, haproxy: haproxyGaps{backend: "option httpchk", server: "check"}})
	atRest.nginx = notInNginx // it has no checks
	return []row{{name: "the combined log format", lbd: lbdGaps{log: "format: combined"}}, traced("1%"), traced("100%"),
		scraped("identity"), scraped("gzip"), atRest}
}
