// Package lb is the root of Cirque, a load balancer for Linux and a framework for proxies in Go. This is a whole proxy:
//
//	package main
//
//	import (
//		"github.com/cirque-lb/lb/config"
//		"github.com/cirque-lb/lb/daemon"
//		"github.com/cirque-lb/lb/l7"
//	)
//
//	func main() {
//		noFrames := l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error {
//			r.Header.Set("X-Frame-Options", "DENY")
//			return nil
//		}}
//		daemon.Main(daemon.Program{Config: &config.Config{
//			Listeners: map[string]config.Listener{"web": {Bind: []string{":8080"}}},
//			Routes:    []config.Route{{Filters: []config.Filter{noFrames}, Pool: "app"}},
//			Pools: map[string]config.Pool{"app": {
//				Backends: []config.Backend{{Address: "127.0.0.1:9001"}, {Address: "127.0.0.1:9002"}},
//				Check:    &config.Check{HTTP: "/healthz"},
//			}},
//		}})
//	}
//
// This proxy needs no configuration file. It balances over the healthy backends, can be controlled with lbctl, and can
// be upgraded under load. Read on in these packages:
//
//   - daemon runs a program. Its type Program explains which code runs in which process.
//   - config has the listeners, routes and pools, and the stock filters.
//   - l7 has the filters that you write: they inspect and change requests, and pick backends.
//   - l7/nethttp runs handlers and middlewares of net/http.
//   - daemon/daemontest runs a program in a test.
//
// This package itself defines the reason codes that appear in logs, metrics and lbctl:
//
//	return nil, &l7.Error{Status: 403, Reason: lb.AccessDenied}
//
// Before 1.0, the changelog lists each incompatible change to this package.
package lb
