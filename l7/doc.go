// Package l7 lets a program add its own logic to the proxy, such as a check of tokens or a choice of backend that the
// configuration cannot express. That logic is a filter: code that reads or changes the requests and responses of a
// route.
//
// # Writing a filter
//
// A filter is a [Builder]. It gets the filter's settings, and returns a [Filter] with a function for each phase that
// it needs. This program is an lbd with one more filter, which rejects requests without a header:
//
//	package main
//
//	import (
//		"github.com/cirque-lb/lb"
//		"github.com/cirque-lb/lb/daemon"
//		"github.com/cirque-lb/lb/l7"
//	)
//
//	func main() { daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"require": require}}) }
//
//	func require(n l7.Settings) (l7.Filter, error) {
//		var settings struct {
//			Header string `yaml:"header" need:"true"`
//		}
//		if err := n.Decode(&settings); err != nil {
//			return l7.Filter{}, err
//		}
//		return l7.Filter{Authorizes: true, Request: func(s *l7.Session) (*l7.Response, error) {
//			if !s.Request.Header.Has(settings.Header) {
//				return nil, &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.AccessDenied}
//			}
//			return nil, nil // the next filter, or the backend, gets the request
//		}}, nil
//	}
//
// Build it with go build, and run it as "PROGRAM run -c lbd.yaml". A route uses the filter by its name:
//
//	listeners:
//	  web: { bind: "127.0.0.1:8080" }
//	routes:
//	  - { filters: [require: { header: x-api-key }], pool: app }
//	pools:
//	  app: { backends: ["127.0.0.1:9000"] }
//
// # Beyond the head of a request
//
//	to                                   use
//	decide by the body                   Filter.ReadBody, Filter.MaxBody, Session.Body
//	refresh data in the background       Filter.Run
//	reject a connection, also of TCP     Filter.Connect
//	steer one request                    Session.SetTimeout, Session.Delay, Session.SetHashKey, Session.Backends, Filter.RetryStatus
//	read facts of TLS and of the result  Session.TLS, Session.Result
//	add metrics and log fields           Session.Count, Session.Observe, Session.LogField
//
// The programs geoip, waf and models in the directory examples use most of them.
//
// # Rules
//
//   - Phases run on an event loop and must not block, unless the filter sets Blocking.
//   - One Filter serves many requests at once, on several threads. Keep the state of one request in a [Local].
//   - A Builder also runs for validation. Start goroutines in Filter.Run, which has a lifetime.
//   - The memory of a [Session] and of all its strings is reused after the request. Copy what you keep longer.
//   - Declare what the filter does, by fields such as Authorizes, Identity and RewritesPath. The proxy derives its
//     guards from these, and never from the name of a filter.
//   - A filter runs in a worker, which has no privileges and cannot start programs or open files, except for DNS,
//     time zones and the CAs of the system. The supervisor reads the files of settings with the type setting.File for it.
//   - filter.With returns a map. Add further filters to it by their names.
//
// Package l7test runs a filter in a real proxy for its tests, and package filter has the stock filters.
package l7
