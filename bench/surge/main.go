// Command surge measures what visitors see when a healthy pool gets more work than it can do, and checks that lbd does not
// mistake slow requests for that. It compares lbd with connections.adaptive and with its defaults, with nginx, and with an
// HAProxy that is tuned by hand for this very pool.
//
// The pool can serve 120 requests a second, and 100 regular visitors use 60 % of that. An event begins after 10 s and lasts
// for 30 s. The subjects of a row run side by side, each with backends of its own. scrapers.go has a second table.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	binary = flag.String("lbd", "bin/lbd", "the lbd binary")
	atOnce = flag.Int("parallel", 1, "how many rows run at the same time")
	only   = driver.OnlyFlag()
)

type event string

const (
	crowd   event = "a crowd"         // new addresses raise the load
	scraper event = "one scraper"     // one address keeps 500 requests open
	slowDB  event = "a slow database" // all work takes three times as long

	// The pool can cope with these.
	remote event = "a slow service"    // each request waits 2 s for another service, without a worker
	creep  event = "a slowing service" // the same, but that time grows slowly
	polls  event = "long polls"        // 50 long polls of 8 s begin each second
	burst  event = "a burst"           // 500 requests arrive at once
	stall  event = "a stall"           // the pool pauses for 12 s, and clients try each request up to three times
)

type scenario struct {
	event    event
	load     float64 // with a crowd, as a multiple of the capacity
	nodes    int
	gunicorn bool
}

var scenarios = append([]scenario{
	{event: crowd, load: 0.9}, {event: crowd, load: 1.3}, {event: crowd, load: 2}, {event: crowd, load: 5},
	{event: scraper}, {event: slowDB},
	{event: crowd, load: 2, nodes: 3}, {event: crowd, load: 5, nodes: 3}, {event: scraper, nodes: 3},
	{event: crowd, load: 2, gunicorn: true}, {event: scraper, gunicorn: true},
	{event: remote}, {event: creep}, {event: polls}, {event: burst}, {event: stall},
}, floods()...)

func (s scenario) String() string {
	name := string(s.event)
	if s.load > 0 {
		name += fmt.Sprintf(", %.0f %%", 100*s.load)
	}
	if s.nodes > 0 {
		name += fmt.Sprintf(", %d nodes", s.nodes)
	}
	if s.gunicorn {
		name += ", gunicorn"
	}
	return name
}

// A subject is a proxy whose configuration has {backends}, and the format of each backend there.
type subject struct {
	name    string
	proxy   rig.Proxy
	backend string
}

func lbd(name, routes, keys string) subject {
	return subject{name, rig.LBDAt(*binary, `node: { name: {name}, data_dir: {dir}/data, run_dir: {dir}/run }
fastpath: { mode: off }
{cluster}
admin: { http: "" }
log: { access: off, level: error }
listeners: { web: { bind: "127.0.0.1:{port}" } }
routes: [`+routes+`]
pools: { app: { `+keys+` check: { http: /healthz }, backends: [{backends}] } }
`), "%q,"}
}

func subjects(s scenario) ([]subject, error) {
	if s.isFlood() {
		return floodSubjects(s)
	}
	nginx, err := rig.RecentNginx(`daemon off; worker_processes 2; pid {dir}/pid; error_log /dev/null;
worker_rlimit_nofile 16000; events { worker_connections 16000; }
http { access_log off; client_body_temp_path {dir}/t; proxy_temp_path {dir}/t; fastcgi_temp_path {dir}/t; uwsgi_temp_path {dir}/t; scgi_temp_path {dir}/t;
  upstream app { zone z 1m; least_conn; {backends} }
  server { listen 127.0.0.1:{port} backlog=4096; location / { proxy_pass http://app; } } }`)
	if err != nil {
		return nil, err
	}
	haproxy, err := rig.RecentHAProxy(`global
  maxconn 9000
listen app
  mode http
  bind 127.0.0.1:{port}
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  timeout queue 2s
  option abortonclose
  option httpchk GET /healthz
  balance leastconn
{backends}`, "-q")
	return []subject{
		lbd("lbd, adaptive", "{ pool: app }", "connections: { adaptive: true },"),
		lbd("lbd, defaults", "{ pool: app }", ""),
		{"nginx", nginx, "server %s;"},
		{"HAProxy, tuned", haproxy, "  server %[1]s %[1]s check maxconn 5\n"},
	}, err
}

type row struct {
	scenario
	results []result // by subject
}

func main() { driver.Main(run) }

func run() error {
	if job := os.Getenv(jobVariable); job != "" {
		return runJob(job)
	}
	var surges, floods []scenario
	for _, s := range scenarios {
		switch {
		case !only(s.String()):
		case s.isFlood():
			floods = append(floods, s)
		default:
			surges = append(surges, s)
		}
	}
	first, err := runTable(surges, "regulars served; p95 of regulars; use of the pool", "lbd recovers after",
		"failed in the whole run, with and without the limit")
	if err != nil {
		return err
	}
	second, err := runTable(floods, "returning visitors served; p95 of returning visitors; first-time visitors served; "+
		"p95 of first-time visitors; tools served; p95 of tools; git served; p95 of git")
	if err != nil {
		return err
	}
	return driver.Verdict(first, second)
}

// runTable measures scenarios that have the same subjects.
func runTable(selected []scenario, title string, moreHeadings ...string) (*driver.Table, error) {
	if len(selected) == 0 {
		return new(driver.Table), nil
	}
	all, err := subjects(selected[0])
	if err != nil {
		return nil, err
	}
	headings := []string{title}
	for _, s := range all {
		headings = append(headings, s.name)
	}
	var rows []row
	for _, s := range selected {
		rows = append(rows, row{s, make([]result, len(all))})
	}
	table := driver.NewTable(append(headings, moreHeadings...)...)
	for batch := range slices.Chunk(rows, max(1, *atOnce)) {
		if err := measureRows(batch); err != nil {
			return nil, err
		}
		for _, r := range batch {
			table.Row(r.holds(), r.cells()...)
		}
	}
	return table, nil
}

func (r row) cells() []string {
	cells := []string{r.String()}
	for _, result := range r.results {
		cell := result.String()
		if v := result.Visits; r.isFlood() {
			cell = fmt.Sprintf("%v; %v; %v; %v", v[returning], v[firstTime], v[tool], v[git])
		}
		cells = append(cells, cell)
	}
	if own, plain := r.results[0], r.results[1]; !r.isFlood() {
		cells = append(cells, fmt.Sprintf("%d s", own.Recovery), fmt.Sprintf("%d, %d", own.Failed, plain.Failed))
	}
	return cells
}

// jobVariable has the indices of a scenario and a subject. Each measurement has a process of its own, because one
// can have ten thousand open files.
const jobVariable = "SURGE_JOB"

// From heavyLoad on, a measurement's clients, proxies and backends can take most of a core. If more of them ran at once than
// the host has cores, the host would be the bottleneck, and not the pool.
const heavyLoad = 5

func measureRows(rows []row) error {
	var all sync.WaitGroup
	errs := make([]error, len(rows)*len(rows[0].results))
	slots := make(chan struct{}, len(errs))
	if slices.ContainsFunc(rows, func(r row) bool { return r.load >= heavyLoad }) {
		slots = make(chan struct{}, runtime.NumCPU())
	}
	for i, r := range rows {
		for k := range r.results {
			slots <- struct{}{}
			all.Go(func() {
				defer func() { <-slots }()
				c := exec.Command("/proc/self/exe", "-lbd", *binary)
				c.Env = append(os.Environ(), fmt.Sprintf("%s=%d %d", jobVariable, slices.Index(scenarios, r.scenario), k))
				c.Stderr = os.Stderr
				out, err := c.Output()
				errs[i*len(r.results)+k] = cmp.Or(err, json.Unmarshal(out, &r.results[k]))
			})
		}
	}
	all.Wait()
	return errors.Join(errs...)
}

func runJob(job string) error {
	var i, k int
	if _, err := fmt.Sscan(job, &i, &k); err != nil {
		return err
	}
	all, err := subjects(scenarios[i])
	if err != nil {
		return err
	}
	r, err := measure(scenarios[i], all[k], byte(1+i*len(all)+k))
	if err != nil {
		return fmt.Errorf("%v, %s: %w", scenarios[i], all[k].name, err)
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}

// holds reports whether the adaptive limit has met the targets.
func (r row) holds() bool {
	if r.isFlood() {
		return r.holdsInFlood()
	}
	own, plain, tuned := r.results[0], r.results[1], r.results[3]
	isBusy := own.Use >= 0.95 && own.Recovery <= 3
	switch {
	case r.event == slowDB: // the regulars alone are too many
		return isBusy
	case r.event == scraper, r.load > 1:
		return isBusy && own.Regulars >= 0.99 && own.P95 <= tuned.P95*3/10
	}
	return own.Failed <= plain.Failed+plain.Failed/10 // the tenth is the noise of a stall, in which both lose requests
}
