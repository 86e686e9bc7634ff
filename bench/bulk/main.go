// Command bulk measures the CPU time per MiB of downloads and uploads through lbd, nginx, HAProxy,
// and a relay in C that splices bytes without parsing them.
//
// Each proxy has one thread on core 0 and writes an access log. Clients and origin run in this
// process, which the suite pins to core 1. Rounds alternate between the proxies, and medians count.
// The exit status is 1 if a target was missed.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A row of the table.
type row struct {
	name     string
	listener string // placeholder of its port
	http2    bool
	upload   bool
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
}

// olderTarget is the limit of lbd's CPU time, relative to the build of -against.
const olderTarget = 1.03

var (
	lbd     = flag.String("lbd", "bin/lbd", "the lbd binary")
	against = flag.String("against", "", "an older lbd binary, for the column \"older\"")
	only    = flag.String("only", "", "measure only the rows whose name contains this")
	rounds  = flag.Int("rounds", 3, "alternating rounds")
	length  = flag.Duration("length", 2*time.Second, "of one measurement")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	rig.EndOnInterrupt()
	if err := run(); err != nil {
		log.Fatalf("bench: %v", err)
	}
}

func run() error {
	origin, err := rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(serve)})
	if err != nil {
		return err
	}
	defer origin.Close()
	dir, err := os.MkdirTemp("", "lbd-bulk-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	proxies, err := startProxies(origin.Addr, dir)
	for _, p := range proxies {
		defer p.Stop()
	}
	if err != nil {
		return err
	}
	fmt.Printf("| CPU time per MiB, µs | %s | lbd / best | target | lbd / older |\n", strings.Join(columns, " | "))
	fmt.Println(strings.Repeat("|---", len(columns)+4) + "|")
	var missed []string
	for _, r := range rows {
		if !strings.Contains(r.name, *only) {
			continue
		}
		costs, err := r.measure(proxies)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		if !r.report(costs) {
			missed = append(missed, r.name)
		}
	}
	if len(missed) > 0 {
		return errors.New("targets missed: " + strings.Join(missed, "; "))
	}
	fmt.Println("all targets hold")
	return nil
}

// measure returns the median of the µs per MiB, by proxy.
func (r row) measure(proxies []*proxy) (map[string]float64, error) {
	all := map[string][]float64{}
	for range max(1, *rounds) {
		for _, p := range proxies {
			if p.addrs[r.listener] == "" {
				continue
			}
			cost, err := r.once(p)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", p.name, err)
			}
			all[p.name] = append(all[p.name], cost)
		}
	}
	medians := map[string]float64{}
	for name, costs := range all {
		slices.Sort(costs)
		medians[name] = costs[len(costs)/2]
	}
	return medians, nil
}

// report prints the row and reports whether its targets hold.
func (r row) report(costs map[string]float64) bool {
	cell := func(format string, value float64) string {
		if value == 0 {
			return " |"
		}
		return fmt.Sprintf(" "+format+" |", value)
	}
	line := "| " + r.name + " |"
	for _, name := range columns {
		line += cell("%.0f", costs[name])
	}
	toBest, toOlder := costs["lbd"]/min(costs["nginx"], costs["HAProxy"]), 0.0
	if older := costs["older"]; older > 0 {
		toOlder = costs["lbd"] / older
	}
	fmt.Println(line + cell("%.2f", toBest) + cell("%.2f", r.target) + cell("%.2f", toOlder))
	return toBest <= r.target && toOlder <= olderTarget
}
