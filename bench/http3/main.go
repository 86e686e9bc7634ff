// Command http3 measures the cost of HTTP/3 in lbd, nginx, HAProxy and Caddy: CPU time per request,
// per MiB and per handshake, and memory per open connection. A server of quic-go without any logic
// shows the limit. The proxies run on the first core, write an access log, and take turns in every
// round. It fails if lbd misses a target.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	peers = flag.String("peers", strings.Join([]string{"nginx", wide, "haproxy", "caddy", bare, traced}, " "),
		"the columns beside lbd")
	builds      = driver.BuildFlags()
	only        = driver.OnlyFlag()
	rounds      = driver.RoundFlags(5, time.Second)
	connections = flag.Int("connections", 10000, "open connections in the row of memory")
)

// row is one measurement.
type row struct {
	name    string
	measure func(*rig.Running) (float64, error)
	once    bool               // it needs a new process
	targets map[string]float64 // highest ratio of lbd to a peer
}

var rows = []row{
	{name: "µs per request of 1 KiB", measure: perRequest, targets: map[string]float64{"nginx": 2.2, "caddy": 0.65}},
	{name: "µs per download of 1 MiB", measure: perSegment, targets: map[string]float64{"nginx": 1}},
	{name: "µs per MiB of long downloads", measure: perDownload, targets: map[string]float64{"nginx": 1}},
	{name: "µs per MiB of long uploads", measure: perUpload},
	{name: "µs per handshake", measure: perHandshake, targets: map[string]float64{"nginx": 1.4}},
	{name: "KB of memory per connection", measure: perConnection, once: true},
}

func main() { driver.Main(run) }

func run() error {
	if flag.Arg(0) == "serve" {
		signal.Reset() // SIGTERM is the normal end of this server
		return serveBare(flag.Arg(2), flag.Arg(1) == traced)
	}
	names := append([]string{"lbd"}, strings.Fields(*peers)...)
	if builds.Against != "" {
		names = slices.Insert(names, 1, older)
	}
	origin, err := startOrigin()
	if err != nil {
		return err
	}
	defer origin.Close()
	table := driver.NewTable(slices.Concat([]string{"HTTP/3"}, names, []string{"ratios (targets)"})...)
	var errs []error
	for _, r := range rows {
		if !only(r.name) {
			continue
		}
		values, err := r.run(names, origin.Addr)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.name, err))
			continue
		}
		r.report(table, names, values)
	}
	if errs != nil {
		return errors.Join(errs...)
	}
	return driver.Verdict(table)
}

// run returns the values of all rounds by proxy.
func (r row) run(names []string, origin string) ([][]float64, error) {
	var proxies []*rig.Running
	for _, name := range names {
		p, err := start(name, origin)
		if err != nil {
			return nil, err
		}
		defer p.Stop()
		proxies = append(proxies, p)
	}
	values, count := make([][]float64, len(names)), rounds.Count
	if r.once {
		count = 1
	}
	return values, driver.Alternate(count, names, func(i int) error {
		v, err := r.measure(proxies[i])
		values[i] = append(values[i], v)
		return err
	})
}

func (r row) report(table *driver.Table, names []string, values [][]float64) {
	var ratios []string
	cells, held := []string{r.name}, true
	for i, v := range values {
		cells = append(cells, driver.Spread(v))
		target := r.targets[names[i]]
		if names[i] == older {
			target = driver.AgainstTarget
		}
		if target > 0 {
			ratio := rig.Median(values[0]) / rig.Median(v)
			ratios = append(ratios, fmt.Sprintf("%.2f × %s (%g)", ratio, names[i], target))
			held = held && ratio <= target
		}
	}
	table.Row(held, append(cells, strings.Join(ratios, ", "))...)
}
