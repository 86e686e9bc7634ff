package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// The row of this file compares hits in a cache with many objects to hits in one with few. Both have
// the same size, and each request is for a random object.

const (
	fewObjects = 1000
	// objectPath has a short body, so that 10 million fit into 6 GiB. That makes the lookup a larger part
	// of a hit than with a usual body.
	objectPath = "/cacheable/64B"
	// objectRoom is the bytes of the cache for each object: its record takes about 550.
	objectRoom = 768
	// maxMissed is the share of requests that may reach the origin: a full bucket of the index drops an
	// object. A miss costs as much as several hits.
	maxMissed = 0.005
)

func manyObjects(ctx context.Context, b *bench, p plan) ([]verdict, error) {
	memory := 64 + p.objects*objectRoom>>20
	if free := availableMiB(); free < memory {
		return []verdict{{what: string(total), measured: fmt.Sprintf("needs %d MiB, has %d", memory, free), target: "<= 1.20"}}, nil
	}
	few, many := lbdWith(fewObjects), lbdWith(p.objects)
	stored := map[string]int{} // objects, by URL
	start := func(b *bench, ctx context.Context, p plan) error {
		for _, n := range []int{fewObjects, p.objects} {
			if err := b.add(b.startCacheOf(lbdWith(n), p, fmt.Sprint(memory, "MiB"), "filters: [ cache: {} ], ")); err != nil {
				return err
			}
			at, began := b.proxies[lbdWith(n)], time.Now()
			if err := fillCache(ctx, fmt.Sprint("127.0.0.1:", at.ports[onPlain]), n); err != nil {
				return fmt.Errorf("fill the cache of %s: %w", at.name, err)
			}
			fmt.Printf("  stored %d objects in %.0f s\n", n, time.Since(began).Seconds())
			stored[at.url(onPlain)+objectPath] = n
		}
		return nil
	}
	random := func(ctx context.Context, b *bench, url string, length time.Duration) (int, error) {
		return randomHits(ctx, b, url, length, stored[url])
	}
	return b.measureRow(ctx, row{name: "hits of random objects", load: random, on: onPlain, path: objectPath, start: start,
		who: []string{few, many}, subject: many, targets: []target{{total, few, 1.2, 0}}}, p)
}

// randomHits is wrk with a random one of the objects in each request. It fails unless they are hits.
func randomHits(ctx context.Context, b *bench, url string, length time.Duration, objects int) (int, error) {
	script := b.file("random.lua", fmt.Sprintf(`
math.randomseed(%d)
request = function()
  return wrk.format(nil, string.format("%%s?%%09d", wrk.path, math.random(0, %d)))
end`, time.Now().UnixMicro(), objects-1))
	_, before, err := b.originCounts()
	if err != nil {
		return 0, err
	}
	n, err := wrkOn(ctx, 64, url, length, "-s", script)
	if err != nil {
		return 0, err
	}
	_, after, err := b.originCounts()
	if err == nil && float64(after-before) > maxMissed*float64(n) {
		err = fmt.Errorf("%d of %d requests were no hits", after-before, n)
	}
	return n, err
}

const (
	fillers   = 32  // connections
	fillBatch = 100 // requests that a connection sends at once
	fillTries = 5
)

// fillCache requests the objects 0 to n-1 until the cache has stored each.
func fillCache(ctx context.Context, address string, n int) error {
	missing := make([]int, n)
	for i := range missing {
		missing[i] = i
	}
	for range fillTries {
		left, errs := make([][]int, fillers), make([]error, fillers)
		var all sync.WaitGroup
		for i := range fillers {
			all.Go(func() {
				left[i], errs[i] = requestObjects(ctx, address, missing[i*len(missing)/fillers:(i+1)*len(missing)/fillers])
			})
		}
		all.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
		missing = slices.Concat(left...)
		if len(missing) == 0 {
			return nil
		}
		time.Sleep(2 * time.Second) // without free memory, the cache refuses a key for a second
	}
	return fmt.Errorf("%d objects are not stored after %d requests", len(missing), fillTries)
}

// requestObjects returns the objects that the cache did not store.
func requestObjects(ctx context.Context, address string, objects []int) (missing []int, err error) {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	in, out := bufio.NewReader(c), bufio.NewWriterSize(c, 16<<10)
	for batch := range slices.Chunk(objects, fillBatch) {
		for _, object := range batch {
			fmt.Fprintf(out, "GET %s?%09d HTTP/1.1\r\nHost: %s\r\n\r\n", objectPath, object, address)
		}
		if err := out.Flush(); err != nil {
			return nil, err
		}
		for _, object := range batch {
			res, err := http.ReadResponse(in, nil)
			if err != nil {
				return nil, err
			}
			if _, err := io.Copy(io.Discard, res.Body); err != nil {
				return nil, err
			}
			if status := res.Header.Get("Cache-Status"); !strings.Contains(status, "; stored") && !strings.Contains(status, "; hit") {
				missing = append(missing, object)
			}
		}
	}
	return missing, nil
}

var memAvailable = regexp.MustCompile(`MemAvailable: *(\d+) kB`)

// availableMiB returns the memory that the host has for further programs; 0: unknown.
func availableMiB() int {
	text, _ := os.ReadFile("/proc/meminfo")
	m := memAvailable.FindSubmatch(text)
	if m == nil {
		return 0
	}
	kB, _ := strconv.Atoi(string(m[1]))
	return kB >> 10
}
