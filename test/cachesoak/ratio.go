package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	ratioClients = 8
	ratioMemory  = 32 // MiB; the objects of a full run have 1 GiB
	// ratioTolerance is the permitted difference of two hit ratios.
	ratioTolerance = 0.03
)

// ratio sends the same sequence of requests to each cache, and once more to an lbd that is upgraded
// and loses workers. A request is a hit if the origin does not get it.
func ratio(p plan) (verdict, error) {
	trace := newTrace(p.objects, p.requests)
	fmt.Printf("%d requests for %d objects, %d MiB\n%-10s %10s %7s %14s\n",
		len(trace), p.objects, ratioMemory, "", "hit ratio", "failed", "largest files")
	disturbed := lbd
	disturbed.Name = "disturbed"
	events := map[string]plan{disturbed.Name: p}
	ratios := map[string]float64{}
	for _, proxy := range []rig.Proxy{lbd, disturbed, varnish, nginx} {
		r := &replay{isPeer: proxy.Name == varnish.Name || proxy.Name == nginx.Name}
		hits, err := r.run(proxy, trace, events[proxy.Name].upgrades, events[proxy.Name].kills)
		if err != nil {
			return verdict{}, fmt.Errorf("%s: %w", proxy.Name, err)
		}
		ratios[proxy.Name] = hits
		fmt.Printf("%-10s %9.1f%% %7d %10d MiB\n", proxy.Name, 100*hits, r.failed.Load(), r.files>>20)
	}
	return verdict{
		// nginx exceeds its limit until its cache manager runs, so it is no yardstick.
		ok: ratios["lbd"] >= ratios["varnish"]-ratioTolerance && ratios[disturbed.Name] >= ratios["lbd"]-ratioTolerance,
		text: fmt.Sprintf("%.1f %% hits with %d MiB, and %.1f %% during %d upgrades and %d kills; Varnish %.1f %%",
			100*ratios["lbd"], ratioMemory, 100*ratios[disturbed.Name], p.upgrades, p.kills, 100*ratios["varnish"]),
	}, nil
}

// newTrace returns numbers of objects. The popularity of an object falls with the power 0.9 of the
// number, as that of web pages does.
func newTrace(objects, requests int) []int {
	sums, sum := make([]float64, objects), 0.0
	for i := range sums {
		sum += math.Pow(float64(i+1), -0.9)
		sums[i] = sum
	}
	trace, random := make([]int, requests), rand.New(rand.NewPCG(1, 2))
	for i := range trace {
		trace[i], _ = slices.BinarySearch(sums, random.Float64()*sum)
	}
	return trace
}

// A replay is a cache with its origin and its clients.
type replay struct {
	cache   *rig.Running
	client  http.Client
	isPeer  bool // its failures are only counted
	fetches atomic.Int64
	failed  atomic.Int64
	files   int64 // the largest size of the cache's files
}

// run returns the hit ratio of the second half of the trace, which has the upgrades and then the kills.
func (r *replay) run(proxy rig.Proxy, trace []int, upgrades, kills int) (hits float64, err error) {
	origin, err := rig.HTTPOrigin(&http.Server{Handler: r})
	if err != nil {
		return 0, err
	}
	defer origin.Close()
	r.cache, err = proxy.Start(origin.Addr, "{memory}", fmt.Sprint(ratioMemory))
	if err != nil {
		return 0, err
	}
	defer r.cache.Stop()
	r.client = http.Client{Timeout: patience, Transport: &http.Transport{MaxIdleConnsPerHost: ratioClients}}
	defer r.client.CloseIdleConnections()
	if err := r.requestAll(trace[:len(trace)/2], false); err != nil {
		return 0, err
	}
	r.fetches.Store(0)
	trace = trace[len(trace)/2:]
	parts := max(upgrades+kills, 20)
	for i := range parts {
		killing, event := i >= upgrades && i < upgrades+kills, make(chan error, 1)
		switch {
		case i < upgrades:
			go func() { event <- r.cache.Node().Upgrade("bin/lbd", workers) }()
		case killing:
			go func() { event <- r.cache.Node().ReplaceWorker(i, workers, func(map[uint16]bool) {}) }()
		default:
			event <- nil
		}
		if err := errors.Join(r.requestAll(trace[i*len(trace)/parts:(i+1)*len(trace)/parts], killing), <-event); err != nil {
			return 0, err
		}
		r.files = max(r.files, sizeOf(filepath.Join(r.cache.Dir, "objects")))
	}
	return 1 - float64(r.fetches.Load())/float64(len(trace)), nil
}

// requestAll ends at the first wrong or failed response of lbd. A kill may cut one response per client.
func (r *replay) requestAll(objects []int, killing bool) error {
	var next, cut atomic.Int64
	return rig.Repeat(ratioClients, func() bool { return next.Load() < int64(len(objects)) }, func(int) error {
		i := next.Add(1) - 1
		if i >= int64(len(objects)) {
			return nil
		}
		err := r.request(objects[i])
		if err != nil && (r.isPeer || killing && !errors.Is(err, rig.ErrWrong) && cut.Add(1) <= ratioClients) {
			r.failed.Add(1)
			return nil
		}
		return err
	})
}

func (r *replay) request(n int) error {
	res, err := r.client.Get(fmt.Sprintf("http://%s/%d", r.cache.Addr, n))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("object %d: %s", n, res.Status)
	}
	return bodyOf(n).Check(res.Body, make([]byte, 32<<10))
}

// ServeHTTP is the origin.
func (r *replay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.fetches.Add(1)
	n, _ := strconv.Atoi(req.URL.Path[1:])
	text, _ := io.ReadAll(bodyOf(n)) // a Pattern has no errors
	w.Header().Set("Cache-Control", "max-age=86400")
	w.Header().Set("ETag", fmt.Sprintf(`"%d"`, n))
	http.ServeContent(w, req, "", time.Time{}, bytes.NewReader(text)) // with ranges and conditions
}

// bodyOf returns the content of an object. The sizes have a logarithmic normal distribution: median 10 KiB,
// mean 26 KiB, at most 1 MiB.
func bodyOf(n int) *rig.Pattern {
	random := rand.New(rand.NewPCG(uint64(n), 1))
	return &rig.Pattern{ID: uint64(n), Size: min(int(10<<10*math.Exp(1.4*random.NormFloat64())), 1<<20)}
}

// sizeOf returns the size of the files in a directory; 0 if there is none.
func sizeOf(dir string) (sum int64) {
	filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil // removed meanwhile
		}
		if info, err := os.Lstat(path); err == nil {
			sum += info.Size()
		}
		return nil
	})
	return sum
}
