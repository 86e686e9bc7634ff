package l7

import (
	"regexp"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// Route is a route of a configuration. For a request that matches none, the filters of its listener get one without a name.
type Route struct {
	Config *config.Route
	Name   string // in logs: its key name, or else "route:LINE" or "route:FILE:LINE"

	Patterns []*regexp.Regexp // those among its paths
}

// Pool is a pool of a configuration, with its backends. Filters must not change it.
type Pool struct {
	Config   *config.Pool
	Backends []*Backend
}

// Name returns the pool's name.
func (p *Pool) Name() string { return p.Config.Name }

// Backend is one server of a pool. Filters must not change it.
type Backend struct {
	Config   *config.Backend
	PoolName string
	Index    int // in Pool.Backends
}

// Address returns the address as in the configuration: host:port or unix:PATH.
func (b *Backend) Address() string { return b.Config.Address }

// ID returns the pool and address.
func (b *Backend) ID() lb.BackendID { return lb.BackendID{Pool: b.PoolName, Address: b.Address()} }
