// Command quota is an lbd that gives each API key so many requests a minute.
package main // filters: [ quota: { per_minute: 600 } ]

import (
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
)

func main() { daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"quota": quota}}) }

func quota(n l7.Settings) (l7.Filter, error) {
	var c struct {
		PerMinute int `yaml:"per_minute" need:"true" range:"1..1000000"`
	}
	var mu sync.Mutex // guards the two below, which all requests of the route share: a program has one worker process
	used, minute := map[string]int{}, int64(0)
	return l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		mu.Lock()
		defer mu.Unlock()
		if now := s.Start.Unix() / 60; now != minute {
			used, minute = map[string]int{}, now
		}
		key := s.Request.Header.Get("x-api-key")
		if used[key] >= c.PerMinute || key == "" || len(used) > 1e6 {
			return nil, &l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited}
		}
		used[key]++
		return nil, nil
	}}, n.Decode(&c)
}
