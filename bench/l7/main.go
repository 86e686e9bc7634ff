// Command l7 measures the CPU time, the peak rate and the system calls per request of lbd, nginx, HAProxy, h2o, and
// a relay in C that forwards bytes without parsing them. It also measures the cost of filters
// and of the access log, the latency at half load, and what a small site pays. nginx and HAProxy
// come from Debian unstable. With -pingora, the rows with HTTP/1 to the origin and responses of 1 KiB also have Pingora.
//
// All do the same work in the same run: the proxy is pinned to one core, load generator and
// origin to another, logs are off unless a row names them, connections are kept, and TLS is 1.3 with AES-128-GCM
// for all. Short rounds alternate between the proxies, and a ratio is the median of the ratios within rounds. The last lines
// have every target with its measurement. With -strict, a missed target is an error. Start at
// rows, then measure.
package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

// A row of the table.
type row struct {
	name    string
	load    load
	on      string // port of the proxy
	path    string // path of the requests
	who     []string
	counted bool // also count system calls, in a further round
	// served is set in rows that measure only the middle of each load, without the setup of its connections. It returns the
	// requests that the origin has served so far. These rows also have a peak rate.
	served func(*bench) (int, error)
	// together loads all proxies at the same time. Changes in the speed of the host then affect them
	// equally, which ratios near 1 need.
	together bool
	targets  []target
	subject  string // proxy that has the targets; empty: lbd
	// start starts proxies that run for this row only.
	start func(*bench, context.Context, plan) error
	// special measures anything else than CPU time per request. The fields from load to
	// targets have no effect then.
	special func(context.Context, *bench, plan) ([]verdict, error)
}

// load makes requests for the given time and returns the number of responses.
type load func(ctx context.Context, b *bench, url string, length time.Duration) (int, error)

// plan has the number and length of the rounds.
type plan struct {
	rounds int
	length time.Duration
	lbd    string // the binary
	older  string // another binary to compare it with; "": none

	objects int // in the larger cache of manyObjects
}

// The ports of a proxy.
const (
	onPlain = "http"
	onH2    = "h2"
	onTLS   = "https"     // with an ECDSA certificate
	onRSA   = "https-rsa" // with one of RSA 2048
	onH2H2  = "h2-h2"     // HTTP/2 on both sides
	onGRPC  = "grpc"
)

const (
	logging = "lbd, log on" // has an access log
	older   = "older lbd"   // the build that -against names
)

// A row leaves out the proxies that do not run, or lack its port.
var (
	peers     = []string{"lbd", "nginx", "haproxy"}
	everybody = []string{"lbd", older, "nginx", "haproxy", "h2o", "pingora", "relay"}
	withOlder = everybody[:4]
)

var rows = []row{
	{name: "HTTP/1 -> HTTP/1, 1 KiB, 64 connections", load: wrk, on: onPlain, path: "/", who: everybody,
		served: (*bench).httpServed, counted: true, targets: []target{{total, best, 1.0, 0}, {calls, "relay", 1, 0.1}}},
	{name: "HTTPS, HTTP/1 keep-alive, 1 KiB", load: h1OverTLS(64), on: onTLS, path: "/", who: everybody,
		served: (*bench).httpServed, targets: []target{{total, best, 1.0, 0}}},
	{name: "HTTP/2 (16 x 10) -> HTTP/1, 1 KiB", load: h2load, on: onH2, path: "/", who: everybody,
		served: (*bench).httpServed, counted: true, targets: []target{{total, best, 0.62, 0}, {total, "h2o", 1.05, 0}}},
	{name: "HTTP/2 (16 x 10) -> HTTP/2, 1 KiB", load: h2load, on: onH2H2, path: "/", who: everybody,
		served: (*bench).httpServed, counted: true, targets: []target{{total, best, 0.62, 0}}},
	{name: "gRPC (16 x 10), a unary call", load: rpcs(unary), on: onGRPC, who: everybody,
		served: (*bench).rpcServed, counted: true, targets: []target{{total, best, 0.58, 0}}},
	{name: "gRPC (16 x 10), a message of a stream and its reply", load: rpcs(streaming), on: onGRPC, who: everybody,
		served: (*bench).rpcServed, counted: true, targets: []target{{total, best, 0.5, 0}}},
	{name: "a browser's page (16 x 10), 14 kB, TLS, log", load: pages, on: onTLS, who: everybody[:5],
		served: (*bench).httpServed, start: (*bench).startWithLogs, targets: []target{{total, best, 0.8, 0}}},
	{name: "HTTPS, HTTP/1 keep-alive, 1 MiB", load: h1OverTLS(8), on: onTLS, path: "/1MiB", who: withOlder,
		served: (*bench).httpServed, targets: []target{{total, "nginx", 1.0, 0}}},
	newConnections(onTLS, classic, 1.0), newConnections(onTLS, hybrid, 1.0),
	newConnections(onTLS, classicResumed, 1.0), newConnections(onTLS, hybridResumed, 1.0),
	newConnections(onRSA, classic, 1.15), newConnections(onRSA, hybrid, 1.15),
	{name: "1 MiB bodies, plain", load: wrkFew, on: onPlain, path: "/1MiB", who: withOlder,
		targets: []target{{total, "haproxy", 1.0, 0}}},
	{name: "access log on", load: wrk, on: onPlain, path: "/", who: []string{"lbd", logging},
		subject: logging, targets: []target{{total, "lbd", 1.05, 0}}},
	{name: "many routes: the last of 9 999 hosts", load: wrkTo(fmt.Sprintf("h%d.example", manyRoutes-1)), on: onPlain, path: "/",
		start: routed(byHost, 1, 1000, manyRoutes), who: []string{lbdWith(1), lbdWith(1000), lbdWith(manyRoutes), longNginx, longHAProxy},
		subject: lbdWith(manyRoutes), targets: []target{{total, lbdWith(1), 1.1, 0}, {total, longNginx, 0.9, 0}}},
	{name: "many routes: the last of 9 999 path prefixes", load: wrk, on: onPlain, path: fmt.Sprintf("/service-%d/x", manyRoutes-1),
		start: routed(byPrefix, 1, 1000, manyRoutes), who: []string{lbdWith(1), lbdWith(1000), lbdWith(manyRoutes), longNginx, longHAProxy},
		subject: lbdWith(manyRoutes), targets: []target{{total, lbdWith(1), 1.1, 0}, {total, longNginx, 0.9, 0}}},
	{name: "many routes: the last of 1 000 regular expressions", load: wrk, on: onPlain,
		path:  fmt.Sprintf("/service-%d/users/17", manyRegexps-1),
		start: routed(byRegexp, 1, manyRegexps), who: []string{lbdWith(1), lbdWith(manyRegexps), longNginx, longHAProxy},
		subject: lbdWith(manyRegexps), targets: []target{{total, lbdWith(1), 1.5, 0}}},
	balanced("round_robin"), balanced("least_request"), balanced("random"),
	balanced("ewma"), balanced("maglev"), balanced("ring_hash"),
	discovered(100), discovered(1),
	{name: smallSiteName, special: smallSite},
	{name: "added p99 at half load", special: latency},
}

// longest is the timeout of a run.
const longest = 2 * time.Hour

var (
	builds  = driver.BuildFlags()
	only    = driver.OnlyFlag()
	rounds  = driver.RoundFlags(21, 500*time.Millisecond)
	quick   = flag.Bool("quick", false, "3 rounds of 1 s: shows failures, but no exact ratios")
	objects = flag.Int("objects", 10_000_000, "in the cache of the row with many objects; -quick takes at most 100 000")
	pingora = flag.Bool("pingora", false, "also measure Pingora; its first build takes several minutes")
	profile = flag.String("profile", "",
		"instead of measuring, load lbd alone with short messages, and leave its worker's CPU profile here")
	shake = flag.String("shake", "", "internal: only make the handshakes in the argument, with this address")
	rpc   = flag.String("rpc", "", "internal: only play the gRPC role in the first argument, with this address")
)

func main() { driver.Main(run) }

func run() error {
	p := plan{rounds: rounds.Count, length: rounds.Length, lbd: builds.LBD, older: builds.Against, objects: *objects}
	if *shake != "" {
		shakeHands(*shake, flag.Arg(0), p.length)
		return nil
	}
	if *rpc != "" {
		return playRole(flag.Arg(0), *rpc, p.length)
	}
	if *quick {
		p.rounds, p.length, p.objects = 3, time.Second, min(p.objects, 100_000)
	}
	p.rounds, p.objects = max(3, p.rounds), max(2*fewObjects, p.objects)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	if *profile != "" {
		return takeProfile(ctx, p, *profile)
	}
	return measureAll(ctx, p)
}

func measureAll(ctx context.Context, p plan) error {
	b, err := setUp(ctx, p)
	defer b.close()
	if err != nil {
		return err
	}
	var verdicts []verdict
	for _, r := range slices.Concat(rows, against(p.older), cacheRows) {
		if !only(r.name) {
			continue
		}
		v, err := b.measureRow(ctx, r, p)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		verdicts = append(verdicts, v...)
	}
	printTable(b.beside, "µs of CPU per request: median (spread)", slices.Concat(columnTitles, ratioTitles))
	printTable(b.peaks, "thousands of requests a second (use of the core)", columnTitles)
	return conclude(verdicts)
}

func (b *bench) measureRow(ctx context.Context, r row, p plan) ([]verdict, error) {
	if r.special != nil {
		fmt.Printf("\n%s\n", r.name)
		v, err := r.special(ctx, b, p)
		for i := range v {
			v[i].row = r.name
		}
		return v, err
	}
	if r.start != nil {
		defer b.end(len(b.started))
		defer func(shared map[string]*proxy) { b.proxies = shared }(maps.Clone(b.proxies))
		if err := r.start(b, ctx, p); err != nil {
			return nil, err
		}
	}
	measure := b.measure
	if r.together {
		measure = b.measureTogether
	}
	results, err := measure(ctx, r, p)
	if err != nil {
		return nil, err
	}
	if r.served != nil {
		b.peaks = append(b.peaks, peakRates(r.name, results))
	}
	if slices.Contains(r.who, "haproxy") {
		b.beside = append(b.beside, besidePeers(r.name, results))
	} else if slices.Contains(r.who, cacheHAProxy) {
		caches := map[string][]cost{"lbd": results[cacheLBD], "nginx": results[cacheNginx], "haproxy": results[cacheHAProxy]}
		b.beside = append(b.beside, besidePeers(r.name, caches))
	}
	return report(r, results), nil
}
