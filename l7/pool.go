package l7

// Route is a route of the configuration. For a request that matches none, the filters of its listener get one without a name.
type Route struct {
	Name string // as in logs: the configured name, or else "route:LINE" or "route:FILE:LINE"
}

// Pool is a pool of the configuration. Filters must not change it.
type Pool struct {
	Name     string
	Backends []*Backend // all of them, also those that are down; Session.Backends has the usable ones
}

// Backend is a server to which the proxy sends requests. Filters must not change one that they got from the proxy, but a
// Pick phase can return a new one with any address:
//
//	return &l7.Backend{Address: "10.0.3.7:443", ServerName: "shop.internal"}, nil
//
// Such a backend has the protocol, TLS settings and connection limits of the route's pool, or the defaults if the route
// has none. Its connections are reused. It has no health check, and no metrics besides those of its route and pool.
// A worker remembers up to 32768 such backends, and forgets unused ones first. If the pool lists the address, a drain
// of that backend applies.
//
// In an upgrade, requests and WebSockets to an unlisted backend stay in the old worker, which ends them after drain.linger.
type Backend struct {
	// Address is IP:PORT, NAME:PORT or unix:PATH. The worker resolves a name off the loop, and keeps the result for 10 s.
	// The proxy connects to any address, so never take one from a client without a check.
	Address string
	// ServerName turns TLS on, and is the name that the backend's certificate must have. If it is empty, the pool's
	// settings decide.
	ServerName string

	// The proxy sets these fields for the members of a pool.
	PoolName string
	Weight   int
}
