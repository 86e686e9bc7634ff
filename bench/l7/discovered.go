package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The rows of this file measure the cost of changes in etcd: 10 000 backends with health checks
// behind 1 000 routes, while ten backends of the first pool are replaced each second. The requests go
// to a pool that does not change.

const (
	discoveredBackends = 10_000
	changeEvery        = 100 * time.Millisecond
	steadyRate         = 2000 // requests per second
)

// discovered returns the row in which the backends are divided among a number of pools.
func discovered(pools int) row {
	return row{name: fmt.Sprintf("discovery: %d x %d backends", pools, discoveredBackends/pools), special: func(
		ctx context.Context, b *bench, p plan,
	) ([]verdict, error) {
		if _, err := lookPath("etcd"); err != nil {
			fmt.Println("  skipped: etcd is not installed")
			return nil, nil
		}
		defer b.end(len(b.started))
		r, err := b.startRegistry(pools)
		if err != nil {
			return nil, fmt.Errorf("etcd: %w", err)
		}
		at, err := b.startPlainLBD(fmt.Sprintf("lbd, %d sources", pools), p.lbd, r.configuration(pools))
		if err != nil {
			return nil, err
		}
		return b.measureChanges(ctx, p, at, r)
	}}
}

// measureChanges alternates between rounds without and with changes. CPU time is measured without
// requests, whose cost varies by more than that of the changes.
func (b *bench) measureChanges(ctx context.Context, p plan, at *proxy, r *registry) ([]verdict, error) {
	p.length = max(p.length, leastTailTime)
	if err := b.awaitProbes(); err != nil {
		return nil, err
	}
	var cpu [2]time.Duration // per second
	var tails [2][]time.Duration
	for round := range 2 * p.rounds {
		changing, stop := context.WithCancel(ctx)
		ended := make(chan error, 1)
		if round%2 == 1 {
			go func() { ended <- r.change(changing) }()
		} else {
			ended <- nil
		}
		time.Sleep(2 * time.Second) // the longest delay of a change in lbd
		before := cpuOf(at.pid).Total
		time.Sleep(p.length)
		cpu[round%2] += time.Duration(float64(cpuOf(at.pid).Total-before) / p.length.Seconds() / float64(p.rounds))
		tail, err := b.tail(ctx, at.url(onPlain)+"/", steadyRate, p.length)
		stop()
		if err := cmp.Or(err, <-ended); err != nil {
			return nil, err
		}
		tails[round%2] = append(tails[round%2], tail)
	}
	return []verdict{
		{what: "CPU per second", measured: fmt.Sprintf("%d ms, without changes %d ms", cpu[1].Milliseconds(), cpu[0].Milliseconds())},
		{what: "p99", measured: fmt.Sprintf("%.0f us, without changes %.0f us", us(rig.Median(tails[1])), us(rig.Median(tails[0])))},
	}, nil
}

// awaitProbes waits until lbd has finished the first health checks.
func (b *bench) awaitProbes() error {
	before := -1
	for range 60 {
		time.Sleep(3 * time.Second)
		now, err := b.accepted()
		if err != nil || now == before && now >= discoveredBackends {
			return err
		}
		before = now
	}
	return fmt.Errorf("lbd has not checked %d backends after three minutes", discoveredBackends)
}

// registry is an etcd with a key for each backend. All backends are the origin.
type registry struct {
	url     string
	origin  int // port
	perPool int
	made    int // addresses
}

func (b *bench) startRegistry(pools int) (*registry, error) {
	etcd := served("etcd", onPlain, "peer")
	r := &registry{url: etcd.url(onPlain), origin: b.proxies["origin"].ports[onAny], perPool: discoveredBackends / pools}
	dir, err := os.MkdirTemp(b.dir, "etcd")
	if err == nil {
		_, err = b.start(etcd, loadCore, "etcd", "--data-dir", dir, "--listen-client-urls", r.url, "--advertise-client-urls", r.url,
			"--listen-peer-urls", etcd.url("peer"))
	}
	for first := 0; first < discoveredBackends && err == nil; first += 100 {
		err = r.put(first, 100)
	}
	return r, err
}

func (r *registry) configuration(pools int) string {
	var routes strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&routes, "  - { match: { host: h%d.example }, filters: [ request_id ], pool: p%d }\n", i, i%pools)
	}
	return "routes:\n" + routes.String() + `  - pool: app
pools:
  app: { backends: ["127.0.0.1:{origin}"] }
` + numbered(`  p%[1]d: { check: { http: /, interval: 10m }, discover: { etcd: /%[1]d/, url: "`+r.url+"\" } }\n", 0, pools)
}

// put gives n backends a new address.
func (r *registry) put(first, n int) error {
	var puts []any
	for i := first; i < first+n; i++ {
		puts = append(puts, map[string]any{"request_put": map[string][]byte{
			"key":   fmt.Appendf(nil, "/%d/%d", i/r.perPool, i),
			"value": fmt.Appendf(nil, "127.1.%d.%d:%d", r.made/250%250, r.made%250+1, r.origin),
		}})
		r.made++
	}
	body, _ := json.Marshal(map[string]any{"success": puts}) // cannot fail
	client := http.Client{Timeout: time.Minute}
	res, err := client.Post(r.url+"/v3/kv/txn", "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("write keys: %s", res.Status)
	}
	return nil
}

// change replaces backends of the first pool until ctx ends.
func (r *registry) change(ctx context.Context) (err error) {
	for tick := time.Tick(changeEvery); ctx.Err() == nil && err == nil; <-tick {
		err = r.put(r.made%r.perPool, 1)
	}
	return err
}
