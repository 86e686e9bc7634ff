// Package l7 lets a program add its own logic to the proxy, such as a check of tokens or a choice of backend. That
// logic is a [Filter]: a struct with one function for each request phase that the filter needs. The following filter
// rejects unknown API keys:
//
//	guard := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
//		if !known[s.Request.Header.Get("x-api-key")] {
//			return nil, &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.AccessDenied}
//		}
//		return nil, nil // the next filter, or the backend, gets the request
//	}}
//	route := config.Route{Filters: []config.Filter{guard}, Pool: "app"}
//
// The documentation of package lb has a complete program. For a filter that a configuration file can name, write a
// [Builder].
//
// # Where to look
//
//	to                                   use
//	send a request to any address        Filter.Pick, Backend
//	wait for a database or a backend     Filter.Blocking, Filter.MaxBlocking, Session.Context
//	load data, and refresh it            Filter.Start, Filter.Run
//	decide by the body                   Filter.ReadBody, Filter.MaxBody, Session.Body
//	reject an HTTP or TCP connection     Filter.Connect
//	steer one request                    Session.SetTimeout, Session.Delay, Session.SetHashKey, Session.Backends, Filter.RetryStatus
//	inspect TLS details and the outcome  Session.TLS, Session.Result
//	add metrics and log fields           Prometheus's default registry, Session.LogField
//
// # Rules
//
//   - Phases run on an event loop and must not block, unless the filter sets Blocking.
//   - One Filter serves many requests at once, on several threads. Guard its variables with a mutex, and keep
//     per-request state in a [Local].
//   - Strings stay valid, but a [Session], its Header slices and body chunks are reused. Copy them before passing them
//     to a goroutine.
//   - Filters run in an unprivileged worker process. It can open files and start programs only if daemon.Program
//     declares them in Read, Write or Exec.
//   - If a filter passes the user's name in a header, list that header in Identity, so that no client can forge it.
//
// Before 1.0, the changelog lists each incompatible change to this package.
// It also compiles on macOS.
package l7
