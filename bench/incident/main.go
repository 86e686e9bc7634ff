// Command incident measures what clients see while one backend misbehaves and still passes its health check. It compares
// the defaults of lbd with round robin, with tuned peers, and with one queue in front of all healthy workers, which no
// balancer can beat.
//
// The subjects of a row run at the same time, each with backends of its own, and get the same requests.
package main

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	builds = driver.BuildFlags()
	only   = driver.OnlyFlag()
)

// A scenario is a pool with its traffic.
type scenario struct {
	name            string
	backends, nodes int
	load            float64       // share of the capacity
	work            time.Duration // mean of a request
	isMixed, isGRPC bool
	maxFailed       map[fault]float64 // share of the requests; usualMaxFailed for other faults
}

const work = 40 * time.Millisecond

// usualMaxFailed bounds the share of failed requests while the pool has room for all of them. Round robin is no bound
// there, because it fails up to half.
const usualMaxFailed = 0.02

// The first scenario has the peers and the absolute targets.
var scenarios = []scenario{
	{name: "6 backends", backends: 6, nodes: 1, load: 0.7, work: work},
	{name: "2 backends", backends: 2, nodes: 1, load: 0.4, work: work},
	{name: "50 backends", backends: 50, nodes: 1, load: 0.7, work: 5 * work}, // or the CPU would be the limit
	{name: "3 nodes", backends: 6, nodes: 3, load: 0.7, work: work},
	{name: "gRPC", backends: 6, nodes: 1, load: 0.7, work: work, isGRPC: true},
	{name: "mixed costs", backends: 6, nodes: 1, load: 0.7, work: work, isMixed: true},
	// With a slow backend, this pool has no room for 8.8 % of the requests, and without that backend for 12.3 %.
	{name: "95 % load", backends: 6, nodes: 1, load: 0.95, work: work, maxFailed: map[fault]float64{slow: 0.135, fails: 0.155, hangs: 0.15}},
}

// A subject is a proxy, whose configuration has {backends}, and the format of each backend there. The ideal queue is zero.
type subject struct {
	proxy   rig.Proxy
	backend string
}

func lbd(binary string, s scenario, keys string) subject {
	if s.isGRPC {
		keys += " protocol: grpc,"
	}
	return subject{rig.LBDAt(binary, `node: { name: incident, data_dir: {dir}/data, run_dir: {dir}/run }
fastpath: { mode: off }
admin: { http: "" }
log: { access: off, level: error }
listeners: { web: { bind: "127.0.0.1:{port}" } }
routes: [{ pool: app }]
pools: { app: { `+keys+` check: { http: /healthz }, backends: [{backends}] } }
`), "%q,"}
}

func peers() ([]subject, error) {
	nginx, err := rig.RecentNginx(`daemon off; worker_processes 2; pid {dir}/pid; error_log /dev/null; events { worker_connections 4000; }
http { access_log off; client_body_temp_path {dir}/t; proxy_temp_path {dir}/t; fastcgi_temp_path {dir}/t; uwsgi_temp_path {dir}/t; scgi_temp_path {dir}/t;
  upstream app { zone z 1m; least_conn; {backends} }
  server { listen 127.0.0.1:{port}; location / { proxy_pass http://app; proxy_next_upstream error timeout http_500; } } }`)
	if err != nil {
		return nil, err
	}
	haproxy, err := rig.RecentHAProxy(`global
  maxconn 2000
listen app
  mode http
  bind 127.0.0.1:{port}
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  option httpchk GET /healthz
  balance leastconn
{backends}`, "-q")
	return []subject{{nginx, "server %s;"}, {haproxy, "  server %[1]s %[1]s check observe layer7 error-limit 5 on-error mark-down\n"}}, err
}

func main() { driver.Main(run) }

func run() error {
	tuned, err := peers()
	if err != nil {
		return err
	}
	table := driver.NewTable("p99 in ms; failed", "lbd", "lbd, round robin without ejection", "one ideal queue",
		"nginx, tuned", "HAProxy, tuned", "older build")
	for i, s := range scenarios {
		subjects := []subject{lbd(builds.LBD, s, ""), lbd(builds.LBD, s, "balance: round_robin, outlier: off,")}
		if i == 0 {
			subjects = append(append(subjects, subject{}), tuned...)
		}
		judged := len(subjects)
		if builds.Against != "" {
			subjects = append(subjects, lbd(builds.Against, s, ""))
		}
		for _, f := range faults {
			cells := [7]string{s.name + ", " + string(f)}
			if !only(cells[0]) {
				continue
			}
			results, errs := make([]result, len(subjects)), make([]error, len(subjects))
			var all sync.WaitGroup
			for k := range subjects {
				column := k + 1
				if k == judged {
					column = len(cells) - 1
				}
				all.Go(func() {
					results[k], errs[k] = measure(s, f, subjects[k])
					cells[column] = results[k].String()
				})
			}
			all.Wait()
			if errors.Join(errs...) != nil {
				return errors.Join(errs...)
			}
			table.Row(s.holds(f, results[:judged]), cells[:]...)
		}
	}
	return driver.Verdict(table)
}

// holds reports whether the defaults have met the targets. results has the order of the columns.
func (s scenario) holds(f fault, results []result) bool {
	own, robin := results[0], results[1]
	// A quick error is no good latency: with more than 1 % of them, round robin has no p99 to compare.
	held := (own.p99 <= 1.05*robin.p99 || robin.failed > 0.01) && own.failed <= 1.05*robin.failed && (f != healthy || !own.hasEjected)
	held = held && own.failed <= cmp.Or(s.maxFailed[f], usualMaxFailed)
	if len(results) == 2 {
		return held
	}
	return held && own.p99 <= 1.3*results[2].p99 && own.failed <= 0.002 &&
		(f != slow || own.p99 <= 0.55*min(results[3].p99, results[4].p99))
}
