package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// leastTailTime is the shortest round that has enough requests for a 99th percentile.
const leastTailTime = time.Second

// latency measures the latency that a proxy adds to the 99th percentile at half of its capacity.
// All proxies get half of the lower capacity of lbd and nginx.
func latency(ctx context.Context, b *bench, p plan) ([]verdict, error) {
	p.length = max(p.length, leastTailTime)
	most := 0.0
	names := []string{"lbd", "nginx", "haproxy"}
	for _, name := range names[:2] {
		at := b.proxies[name]
		if at == nil {
			return []verdict{{what: "p99", measured: "no " + name}}, nil
		}
		n, err := wrk(ctx, b, at.url(onPlain)+"/", p.length)
		if err != nil {
			return nil, err
		}
		if rate := float64(n) / p.length.Seconds(); most == 0 || rate < most {
			most = rate
		}
	}
	tails := map[string][]time.Duration{}
	for range p.rounds {
		for _, name := range append([]string{"origin"}, names...) {
			at := b.proxies[name]
			if at == nil {
				continue
			}
			tail, err := b.tail(ctx, at.url(onPlain)+"/", most/2, p.length)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			tails[name] = append(tails[name], tail)
		}
	}
	direct := rig.Median(tails["origin"])
	fmt.Printf("  %.0f requests per second; p99 of the origin alone %.0f us, median of %d rounds\n", most/2, us(direct), p.rounds)
	added := map[string]time.Duration{}
	for _, name := range names {
		if len(tails[name]) > 0 {
			added[name] = rig.Median(tails[name]) - direct
			fmt.Printf("  %-12s adds %.0f us [%.0f .. %.0f]\n",
				name, us(added[name]), us(slices.Min(tails[name])-direct), us(slices.Max(tails[name])-direct))
		}
	}
	return []verdict{{what: "added p99", measured: fmt.Sprintf("%.0f us, nginx's %.0f us", us(added["lbd"]), us(added["nginx"])),
		target: "<= nginx's", held: added["lbd"] <= added["nginx"]}}, nil
}

// tail returns the 99th percentile at a fixed rate, with 32 connections.
func (b *bench) tail(ctx context.Context, url string, rate float64, length time.Duration) (time.Duration, error) {
	const connections = 32
	file := filepath.Join(b.dir, "latencies")
	os.Remove(file)
	out, err := generator.Run(ctx, "h2load", "--h1", "-t1", "-c"+
		strconv.Itoa(connections), "-m1", "--rps", strconv.FormatFloat(rate/connections, 'f', 1, 64),
		"-D", strconv.Itoa(max(1, int(length.Seconds()))), "--log-file", file, url)
	if err != nil {
		return 0, err
	}
	f, err := os.Open(file)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var all []time.Duration
	for in := bufio.NewScanner(f); in.Scan(); { // start, status, microseconds
		if f := strings.Fields(in.Text()); len(f) >= 3 && f[1] == "200" {
			n, _ := strconv.Atoi(f[2])
			all = append(all, time.Duration(n)*time.Microsecond)
		}
	}
	if len(all) < 100 {
		return 0, fmt.Errorf("only %d answers:\n%s", len(all), out)
	}
	return rig.Quantile(all[len(all)/10:], 0.99), nil // without the time of the first connections
}

// accepted returns the number of connections at the origin, without those of this function.
func (b *bench) accepted() (int, error) {
	n, _, err := b.originCounts()
	return n, err
}

// httpServed returns the number of requests at the origin.
func (b *bench) httpServed() (int, error) {
	_, n, err := b.originCounts()
	return n, err
}

// originCounts returns the numbers of connections and requests at the origin, without its own.
func (b *bench) originCounts() (connections, requests int, err error) {
	b.asked++
	r, err := http.Get(b.proxies["origin"].url(onPlain) + "/status")
	if err != nil {
		return 0, 0, err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return 0, 0, err
	}
	lines := strings.Split(string(text), "\n") // Active..., server accepts..., " N N N"
	if len(lines) < 3 || len(strings.Fields(lines[2])) != 3 {
		return 0, 0, fmt.Errorf("the origin's status is %q", text)
	}
	http.DefaultClient.CloseIdleConnections()
	var handled int
	_, err = fmt.Sscan(lines[2], &connections, &handled, &requests)
	return connections - b.asked, requests - b.asked, err
}

// takeProfile records the CPU profile of a worker under the loads of short messages.
func takeProfile(ctx context.Context, p plan, to string) error {
	var loads []row
	for _, r := range rows { // short messages: handshakes and long bodies mostly run other packages
		if r.served != nil && r.start == nil && r.path != "/1MiB" {
			loads = append(loads, r)
		}
	}
	weight := func(i int) time.Duration { return max(1, 3-time.Duration(i)) } // the most frequent loads first
	var sum time.Duration
	for i := range loads {
		sum += weight(i) * p.length
	}
	to, err := filepath.Abs(to)
	if err != nil {
		return err
	}
	b, err := setUpOrigins()
	defer b.close()
	if err == nil {
		err = b.add(b.startLBD("lbd", p.lbd))
	}
	if err != nil {
		return err
	}
	at := b.proxies["lbd"]
	var recorded api.Profile
	done := make(chan error, 1)
	go func() {
		var err error
		recorded, err = admin.Dial(filepath.Join(b.dir, "lbd-run", "lbd.sock")).Profile(ctx,
			api.ProfileRequest{Kind: "cpu", Seconds: int(sum.Seconds())})
		done <- err
	}()
	for i, r := range loads {
		n, err := r.load(ctx, b, r.url(at), weight(i)*p.length)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		fmt.Printf("%s: %d requests\n", r.name, n)
	}
	if err := <-done; err != nil {
		return err
	}
	return os.WriteFile(to, recorded.Data, 0o644)
}
