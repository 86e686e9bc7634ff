package daemon_test

import (
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
)

// This is the function main of an lbd with the stock filters and one of its own, which routes
// use as `filters: [no_frames]`.
func ExampleMain() {
	noFrames := func(l7.Settings) (l7.Filter, error) {
		return l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error {
			r.Header.Set("x-frame-options", "DENY")
			return nil
		}}, nil
	}
	daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"no_frames": noFrames}})
}
