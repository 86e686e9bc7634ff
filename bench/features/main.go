// Command features runs the same experiment for each feature of an edge site on lbd and on the
// proxies that are known for it, and prints one table of lost sessions, requests and identities.
//
// It needs a Debian host with etcd, micromamba and pip, and unpacks the other programs into the
// user's cache directory. It fails if lbd loses a larger share than another proxy, or if an
// experiment cannot run.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// An experiment has a configuration for each proxy that takes part. run returns a result per row.
type experiment struct {
	name    string
	configs map[string]string
	rows    []string
	run     func(*trial) ([]result, error)
}

type result struct{ lost, of int }

var (
	experiments = []experiment{gateway, tokens, sticky, streams, limits, discovery, pages, tracing}
	proxies     = []string{"lbd", "haproxy", "nginx", "traefik", "envoy"}
)

var verbose = flag.Bool("v", false, "log the first error of each round of requests")

func main() {
	only := flag.String("only", "", "run the experiments whose name contains this")
	peer := flag.String("peer", "", "run only this proxy: "+strings.Join(proxies, ", "))
	flag.Parse()
	rig.EndOnInterrupt()
	selected := slices.DeleteFunc(experiments, func(e experiment) bool {
		return !strings.Contains(e.name, *only) || *peer != "" && e.configs[*peer] == ""
	})
	var err error
	if len(selected) == 0 {
		err = errors.New("no experiment matches -only and -peer")
	}
	fmt.Printf("| feature | lost | %s |\n|%s\n", strings.Join(proxies, " | "), strings.Repeat("---|", 2+len(proxies)))
	for _, e := range selected {
		err = errors.Join(err, e.compare(*peer))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "features:", err)
		os.Exit(1)
	}
	if *peer == "" {
		fmt.Printf("lbd lost no more than the best other proxy in %d experiments\n", len(selected))
	}
}

// compare prints the rows of an experiment.
func (e experiment) compare(only string) (failed error) {
	lines := slices.Clone(e.rows)
	var own []result
	for _, proxy := range proxies {
		var results []result
		if e.configs[proxy] != "" && (only == "" || only == proxy) {
			var err error
			if results, err = e.try(proxy); err != nil {
				results, failed = nil, errors.Join(failed, fmt.Errorf("%s with %s: %w", e.name, proxy, err))
			}
		}
		if proxy == "lbd" {
			own = results
		}
		for i := range lines {
			lines[i] += " |"
		}
		for i, r := range results {
			lines[i] += fmt.Sprintf(" %d of %d", r.lost, r.of)
			if own != nil && own[i].lost*r.of > r.lost*own[i].of {
				failed = errors.Join(failed, fmt.Errorf("%s: lbd lost more than %s: %s", e.name, proxy, e.rows[i]))
			}
		}
	}
	for _, line := range lines {
		fmt.Printf("| %s | %s |\n", e.name, line)
	}
	return failed
}
