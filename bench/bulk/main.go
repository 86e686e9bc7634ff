// Command bulk measures the CPU time of downloads, uploads, pages and new connections through lbd, nginx, HAProxy,
// and a relay in C that forwards bytes without parsing them. For rows with TLS the relay copies plain HTTP/1, and the time
// that AES-GCM needs for the body is added.
//
// Each proxy has one thread on core 0 and writes an access log. Clients and origin run in this
// process, which the suite pins to core 1. Short rounds alternate between the proxies, so that all meet the same noise.
// The exit status is 1 if a target was missed.
package main

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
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
	once     bool    // each request has a new connection
	small    int     // bytes of a small response; 0: the body has 1 MiB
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
	{name: "new plain connection, 1 KiB", listener: onPlain, once: true, small: 1 << 10, target: 0.85},
	{name: "TLS HTTP/2, page of 14 KiB", listener: onTLS, http2: true, small: 14 << 10, target: 0.55},
}

// olderTarget is the limit of lbd's CPU time, relative to the build of -against.
const olderTarget = 1.03

var (
	lbd     = flag.String("lbd", "bin/lbd", "the lbd binary")
	against = flag.String("against", "", "an older lbd binary, for the column \"older\"")
	only    = flag.String("only", "", "measure only the rows whose name contains this")
	rounds  = flag.Int("rounds", 30, "alternating rounds")
	length  = flag.Duration("length", 100*time.Millisecond, "of one round for one proxy")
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
	fmt.Printf("| CPU time per request, µs | %s | lbd / best | target | lbd / older |\n", strings.Join(columns, " | "))
	fmt.Println(strings.Repeat("|---", len(columns)+4) + "|")
	var missed []string
	for _, r := range rows {
		if !strings.Contains(r.name, *only) {
			continue
		}
		origin := large.Addr
		if r.small > 0 {
			origin = small.Addr
		}
		costs, err := r.measure(origin, dir)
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

// measure returns the µs per request, by proxy.
func (r row) measure(origin, dir string) (map[string]float64, error) {
	proxies, err := startProxies(origin, dir, r.relayOption())
	for _, p := range proxies {
		defer p.Stop()
	}
	if err != nil {
		return nil, err
	}
	var loads []*load
	for _, p := range proxies {
		l, err := r.connect(p)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.name, err)
		}
		defer l.close()
		loads = append(loads, l)
	}
	costs := map[string]float64{}
	for range r.rounds() {
		for _, l := range loads {
			if err := l.round(); err != nil {
				return nil, fmt.Errorf("%s: %w", l.proxy.name, err)
			}
			costs[l.proxy.name] = float64(l.cpu.Microseconds()) / float64(l.requests)
		}
	}
	if r.listener == onTLS {
		costs["relay"] += cipherCost(cmp.Or(r.small, len(body)))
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

// cipherCost returns the µs that AES-128-GCM needs for size bytes in full records: the least of 200 trials.
func cipherCost(size int) float64 {
	block, _ := aes.NewCipher(make([]byte, 16))
	aead, _ := cipher.NewGCM(block)
	nonce, sealed := make([]byte, aead.NonceSize()), make([]byte, 0, 17<<10)
	least := time.Hour
	for range 200 {
		start := time.Now()
		for record := range slices.Chunk(body[:size], 16<<10) {
			aead.Seal(sealed, nonce, record, nil)
		}
		least = min(least, time.Since(start))
	}
	return float64(least.Nanoseconds()) / 1e3
}

// rounds returns the number of rounds. Those of wrk and h2load take a second.
func (r row) rounds() int {
	if r.small > 0 {
		return max(1, *rounds/6)
	}
	return max(1, *rounds)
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
		line += cell("%.4g", math.Round(10*costs[name])/10)
	}
	toBest, toOlder := costs["lbd"]/min(costs["nginx"], costs["HAProxy"]), 0.0
	if older := costs["older"]; older > 0 {
		toOlder = costs["lbd"] / older
	}
	fmt.Println(line + cell("%.2f", toBest) + cell("%.2f", r.target) + cell("%.2f", toOlder))
	return toBest <= r.target && toOlder <= olderTarget
}
