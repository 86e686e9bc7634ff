package main

import (
	"context"
	"fmt"
	"time"
)

// The rows of this file compare the HTTP caches of the proxies. The origin permits each response
// under /cacheable/ for an hour. The proxies run only while a row is measured.

const (
	cacheLBD     = "lbd, cache"
	plainLBD     = "lbd, no cache"
	cacheNginx   = "nginx, cache"
	cacheHAProxy = "haproxy, cache"
	cacheVarnish = "varnish"
)

// hits returns the row for stored responses of one size.
func hits(size string, load load, targets ...target) row {
	return row{name: "cache hits, " + size, load: load, on: onPlain, path: "/cacheable/" + size, start: startCaches,
		who: []string{cacheLBD, cacheNginx, cacheHAProxy, cacheVarnish}, subject: cacheLBD, targets: targets}
}

var cacheRows = []row{
	hits("1KiB", wrk, target{total, cacheNginx, 0.75, 0}, target{total, cacheHAProxy, 0.9, 0}, target{total, cacheVarnish, 0.45, 0}),
	hits("64KiB", wrkFew, target{total, cacheNginx, 0.8, 0}, target{total, cacheVarnish, 0.4, 0}),
	hits("10MiB", wrkFew, target{total, cacheNginx, 1.1, 0}, target{total, cacheVarnish, 0.45, 0}),
	{name: "cache misses, 1KiB, each stored", load: newURLs, on: onPlain, path: "/cacheable/1KiB", start: startCaches,
		who: []string{plainLBD, cacheLBD, cacheNginx, cacheVarnish}, subject: cacheLBD, targets: []target{{total, plainLBD, 1.25, 0}}},
	// The cache above never fills, so the kernel clears new pages all the time. This one evicts instead.
	{name: "cache misses, 1KiB, each stored in a full cache", load: newURLs, on: onPlain, path: "/cacheable/1KiB",
		start: func(b *bench, _ context.Context, p plan) error { return b.startCachingLBD(p, "64MiB") },
		who:   []string{plainLBD, cacheLBD}, subject: cacheLBD, targets: []target{{total, plainLBD, 1.25, 0}}},
	{name: "cache on a route with uncacheable responses", load: wrk, on: onPlain, path: "/", start: startCaches,
		who: []string{plainLBD, cacheLBD}, together: true, subject: cacheLBD, targets: []target{{total, plainLBD, 1.05, 0}}},
	{name: "cache hits, many objects", special: manyObjects},
}

// newURLs is wrk with another query in each request.
func newURLs(ctx context.Context, b *bench, url string, length time.Duration) (int, error) {
	script := b.file("new-urls.lua", fmt.Sprintf(`
local n, first = 0, "%d-"
request = function()
  n = n + 1
  return wrk.format(nil, wrk.path .. "?" .. first .. n)
end`, time.Now().UnixNano()))
	return wrkOn(ctx, 64, url, length, "-s", script)
}

// startCachingLBD starts one lbd with a cache of this size, and one without a cache.
func (b *bench) startCachingLBD(p plan, memory string) error {
	for name, filters := range map[string]string{plainLBD: "", cacheLBD: "filters: [ cache: {} ], "} {
		if err := b.add(b.startCacheOf(name, p, memory, filters)); err != nil {
			return err
		}
	}
	return nil
}

// startCacheOf starts an lbd with a cache of this size, which the filters of its route may use.
func (b *bench) startCacheOf(name string, p plan, memory, filters string) (*proxy, error) {
	return b.startPlainLBD(name, p.lbd, "cache: { memory: "+memory+" }\n"+toOrigin(filters, ""))
}

func startCaches(b *bench, _ context.Context, p plan) error {
	if err := b.startCachingLBD(p, "1GiB"); err != nil {
		return err
	}
	for _, start := range []func() (*proxy, error){b.startCachingNginx, b.startCachingHAProxy, b.startVarnish} {
		if err := b.add(start()); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) startCachingNginx() (*proxy, error) {
	p := served(cacheNginx, onPlain)
	return b.startOneNginx(p, `
  sendfile on; tcp_nopush on; open_file_cache max=10000 inactive=600s; open_file_cache_valid 600s;
  proxy_cache_path {dir}/nginx-cache keys_zone=objects:64m max_size=1g inactive=1h use_temp_path=off;
  server {
    listen 127.0.0.1:{http} backlog=4096;
    location / { proxy_pass http://app; proxy_cache objects; proxy_cache_lock on; }
  }`)
}

func (b *bench) startCachingHAProxy() (*proxy, error) {
	p := served(cacheHAProxy, onPlain)
	return b.startOneHAProxy(p, `
cache objects
  total-max-size 1024
  max-object-size 20000000
  max-age 3600
frontend web
  bind 127.0.0.1:{http}
  default_backend cached
backend cached
  http-request cache-use objects
  http-response cache-store objects
  server origin 127.0.0.1:{origin}`)
}

func (b *bench) startVarnish() (*proxy, error) {
	p := served(cacheVarnish, onPlain)
	vcl := b.file("varnish.vcl", b.fill(p, `vcl 4.1;
backend app { .host = "127.0.0.1"; .port = "{origin}"; }
`))
	return b.start(p, proxyCore, "varnishd", "-F", "-n", b.dir+"/varnish", "-f", vcl,
		"-a", fmt.Sprintf("127.0.0.1:%d", p.ports[onPlain]), "-s", "malloc,1g", "-p", "thread_pools=1")
}
