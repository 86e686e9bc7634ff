// Command bulk measures the CPU time of downloads, uploads and new connections through lbd, nginx, HAProxy,
// and a relay in C that forwards bytes without parsing them. For rows with TLS the relay copies plain HTTP/1, and the time
// that AES-GCM needs for the body is added.
//
// Each proxy has one thread on core 0 and writes an access log. Clients and origin run in this
// process, which the suite pins to core 1. Short rounds alternate between the proxies, so that all meet the same noise.
// With -strict, a missed target is an error.
package main

import (
	"crypto/aes"
	"crypto/cipher"
	"fmt"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A row of the table.
type row struct {
	name     string
	listener string // placeholder of its port
	http2    bool
	upload   bool
	once     bool    // each request has a new connection, and a body of smallBytes instead of 1 MiB
	target   float64 // limit of lbd's CPU time, relative to the better of nginx and HAProxy
}

var rows = []row{
	{name: "tcp, download", listener: onTCP, target: 0.90},
	{name: "tcp, upload", listener: onTCP, upload: true, target: 0.90},
	{name: "plain HTTP/1, download", listener: onPlain, target: 0.90},
	{name: "plain HTTP/1, upload", listener: onPlain, upload: true, target: 0.90},
	{name: "TLS HTTP/1, download", listener: onTLS, target: 0.65},
	{name: "TLS HTTP/1, upload", listener: onTLS, upload: true, target: 0.90},
	{name: "TLS HTTP/2, download", listener: onTLS, http2: true, target: 0.70},
	{name: "TLS HTTP/2, upload", listener: onTLS, http2: true, upload: true, target: 0.90},
	{name: "new plain connection, 1 KiB", listener: onPlain, once: true, target: 0.85},
}

var (
	builds = driver.BuildFlags()
	only   = driver.OnlyFlag()
	rounds = driver.RoundFlags(30, 100*time.Millisecond)
)

func main() { driver.Main(run) }

func run() error {
	dir, err := os.MkdirTemp("", "lbd-bulk-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	large, err := rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(serve)})
	if err != nil {
		return err
	}
	defer large.Close()
	small, err := startSmallOrigin()
	if err != nil {
		return err
	}
	defer small.Stop()
	table := driver.NewTable("µs of CPU per request: median (spread)", "lbd", "nginx", "HAProxy", "relay", "older",
		"lbd / best", "target", "lbd / older")
	for _, r := range rows {
		if !only(r.name) {
			continue
		}
		origin := large.Addr
		if r.once {
			origin = small.Addr
		}
		costs, err := r.measure(origin, dir)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		r.report(table, costs)
	}
	return driver.Verdict(table)
}

// parts is the number of results of a row. Each covers several rounds, because one has too few requests to show the spread.
const parts = 5

// measure returns the µs per request in each part, by proxy.
func (r row) measure(origin, dir string) (map[string][]float64, error) {
	proxies, err := r.startProxies(origin, dir)
	for _, p := range proxies {
		defer p.Stop()
	}
	if err != nil {
		return nil, err
	}
	var loads []*load
	var names []string
	for _, p := range proxies {
		l, err := r.connect(p)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.name, err)
		}
		defer l.close()
		loads, names = append(loads, l), append(names, p.name)
	}
	costs := map[string][]float64{}
	for range parts {
		if err := driver.Alternate(rounds.Count/parts, names, func(i int) error { return loads[i].round() }); err != nil {
			return nil, err
		}
		for _, l := range loads {
			cost := float64(l.cpu.Microseconds()) / float64(l.requests)
			if l.proxy.name == "relay" && r.listener == onTLS {
				cost += cipherCost()
			}
			costs[l.proxy.name] = append(costs[l.proxy.name], cost)
			l.cpu, l.requests = 0, 0
		}
	}
	return costs, nil
}

// relayOption selects the variant of the relay that does the least work for the row.
func (r row) relayOption() string {
	switch {
	case r.once:
		return "-DONCE"
	case r.listener == onTLS:
		return "-USPLICE"
	}
	return "-DSPLICE"
}

// cipherCost returns the µs that AES-128-GCM needs for the body in full records: the least of 200 trials.
func cipherCost() float64 {
	block, _ := aes.NewCipher(make([]byte, 16))
	aead, _ := cipher.NewGCM(block)
	nonce, sealed := make([]byte, aead.NonceSize()), make([]byte, 0, 17<<10)
	least := time.Hour
	for range 200 {
		start := time.Now()
		for record := range slices.Chunk(body, 16<<10) {
			aead.Seal(sealed, nonce, record, nil)
		}
		least = min(least, time.Since(start))
	}
	return float64(least.Nanoseconds()) / 1e3
}

func (r row) report(table *driver.Table, costs map[string][]float64) {
	cells := slices.Concat([]string{r.name}, driver.Compare(costs["lbd"], costs["nginx"], costs["HAProxy"]),
		[]string{driver.Spread(costs["relay"]), driver.Spread(costs["older"])})
	own := rig.Median(costs["lbd"])
	toBest, toOlder := own/min(rig.Median(costs["nginx"]), rig.Median(costs["HAProxy"])), 0.0
	if older := rig.Median(costs["older"]); older > 0 {
		toOlder = own / older
	}
	cells = append(cells, driver.Cell("%.2f", toBest), driver.Cell("%.2f", r.target), driver.Cell("%.2f", toOlder))
	table.Row(toBest <= r.target && toOlder <= driver.AgainstTarget, cells...)
}
