package daemon

import "github.com/cirque-lb/lb/l7"

// Program is what a Go program adds to the daemon.
type Program struct {
	// Version appears in lbctl status. The default is the revision of the build.
	Version string
	// Filters are those that a configuration file can name, besides the stock filters.
	Filters map[string]l7.Builder
}
