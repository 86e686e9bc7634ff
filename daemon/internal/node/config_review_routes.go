package node

import "github.com/cirque-lb/lb/internal/config"

// lostRoutes returns a fatal note if a change keeps an HTTP listener but removes all routes, as a truncated file would.
func lostRoutes(before, after *config.Config) config.Errors {
	if before == nil || len(before.Routes) == 0 || len(after.Routes) > 0 {
		return nil
	}
	for _, l := range after.Listeners {
		if l.Protocol.HasRoutes() {
			return config.Errors{config.FatalNote("", "check that the file is complete", "no route is left for listener %s", l.Name)}
		}
	}
	return nil
}
