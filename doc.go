// Package lb lets all parts of the load balancer use the same words for what happens to traffic. An operator who
// finds "no_route" in a log line must find it in a metric and in lbctl too, whether the kernel, the proxy or a
// filter has decided. So the reason codes are here, with the ID and the health of a backend, and events:
//
//	return nil, &l7.Error{Status: 400, Reason: lb.BadRequest}
//
// Package config has the configuration, and package l7 the interface of filters.
//
// It imports no other package of the project, so every package can import it. Values are plain data and never change
// after they are built.
package lb
