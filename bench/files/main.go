// Command files measures the CPU time for the files of an ordinary site beside nginx, and how much downloads of a large
// script delay other requests. Clients accept the codings of a browser and send a cookie, and the access log is on.
// With -against, an older build takes the place of nginx.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const proxyCore, loadCore = 0, 1

var (
	builds = driver.BuildFlags()
	rounds = driver.RoundFlags(5, 2*time.Second)
	only   = driver.OnlyFlag()
	nginx  = flag.String("nginx", "", "the binary of nginx; default: that of Debian unstable")
	load   = rig.Generator{Core: loadCore}
)

func main() { driver.Main(run) }

// row compares lbd with a peer.
type row struct {
	name    string
	target  float64 // the highest ratio
	measure func(*proxy) (microseconds float64, _ error)
}

const manyFiles, proxied = "100 000 different files", "a proxied request, beside the older build"

// noSlower is the target beside an older build.
const noSlower = 1.02

var rows = []row{
	{"icon, 2 KiB", 0.8, costOf("/static/icon.png", "-m4")},
	{"unchanged (304)", 0.8, costOf("/static/icon.png", "-m4", "-H", "if-modified-since: "+modified)},
	{"picture, 100 KiB", 0.85, costOf("/static/picture.jpg", "-m4")},
	{"video, 16 MiB", 0.85, costOf("/static/video.mp4", "-c4", "-m1")},
	{"plain: the video without TLS", 1.1, func(p *proxy) (float64, error) {
		return p.cost("http://"+p.Addr+"/static/video.mp4", "--h1", "-c4", "-m1")
	}},
	{"bundle, 1 MiB, with its .gz", 0.8, costOf("/beside/bundle.js", "-m1")},
	{"bundle; only nginx uses the .gz", 0.8, costOf("/static/bundle.js", "-m1")},
	{manyFiles, 1.2, costOfMany},
	{"p99 of the icon beside 16 bundles", 1.5, latencyBesideDownloads},
	{proxied, noSlower, costOf("/", "-m4")},
}

func run() error {
	s, err := startSite()
	defer s.stop()
	if err != nil {
		return err
	}
	pair, peer := [2]*proxy{s.lbd, s.nginx}, "nginx"
	if s.older != nil {
		pair[1], peer = s.older, "older build"
	}
	table := driver.NewTable("µs per response", "lbd", peer, "ratio", "target")
	for _, r := range rows {
		if s.older != nil {
			r.target = noSlower
		}
		if !only(r.name) || r.name == proxied && s.older == nil {
			continue
		}
		var results [2][]float64
		err := driver.Alternate(rounds.Count, []string{"lbd", "its peer"}, func(i int) error {
			value, err := r.measure(pair[i])
			results[i] = append(results[i], value)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		var ratios []float64
		for round, own := range results[0] {
			ratios = append(ratios, own/results[1][round])
		}
		ratio := rig.Median(ratios)
		table.Row(ratio <= r.target, r.name, driver.Cell("%.1f", rig.Median(results[0])), driver.Cell("%.1f", rig.Median(results[1])),
			driver.Cell("%.2f", ratio), fmt.Sprint(r.target))
	}
	return driver.Verdict(table)
}

func request(url string, flags ...string) (int, error) {
	browser := []string{"--tls13-ciphers", "TLS_AES_128_GCM_SHA256", "-H", "accept-encoding: gzip, deflate, br, zstd", "-H", "cookie: a=b"}
	return load.H2load(context.Background(), url, rounds.Length, append(browser, flags...)...)
}

func (p *proxy) cost(url string, flags ...string) (float64, error) {
	before := rig.UsageOf(rig.Family(p.Pid)).Total
	n, err := request(url, flags...)
	used := rig.UsageOf(rig.Family(p.Pid)).Total - before
	return used.Seconds() * 1e6 / float64(n), err
}

func costOf(path string, flags ...string) func(*proxy) (float64, error) {
	return func(p *proxy) (float64, error) { return p.cost(p.secure+path, flags...) }
}

// costOfMany uses one connection, because each connection of h2load would ask for the same files in the same order.
func costOfMany(p *proxy) (float64, error) {
	var urls []byte
	for i := range differentFiles {
		urls = fmt.Appendf(urls, "%s/static/%s\n", p.secure, nameOf(i))
	}
	if err := os.WriteFile(p.Dir+"/urls", urls, 0o644); err != nil {
		return 0, err
	}
	return p.cost(p.secure, "-c1", "-m64", "-i", p.Dir+"/urls")
}

func latencyBesideDownloads(p *proxy) (float64, error) {
	downloads, log := make(chan error), p.Dir+"/latencies"
	defer os.Remove(log) // h2load appends
	go func() {
		_, err := request(p.secure+"/static/bundle.js", "-m1")
		downloads <- err
	}()
	_, err := request(p.secure+"/static/icon.png", "-c4", "-m1", "--rps", "100", "--log-file", log)
	text, unread := os.ReadFile(log)
	if err := errors.Join(err, unread, <-downloads); err != nil {
		return 0, err
	}
	var all []float64
	for line := range strings.Lines(string(text)) {
		took, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, "\t")+1:]), 64)
		if err != nil {
			return 0, err
		}
		all = append(all, took)
	}
	if all == nil {
		return 0, errors.New("no request has ended")
	}
	slices.Sort(all)
	return all[len(all)*99/100], nil
}
