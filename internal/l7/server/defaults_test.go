package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// Every timeout and every size has a limit by default.
func TestDefaults(t *testing.T) {
	c, err := config.Parse([]byte(pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	route, limits, connections := c.Routes[0], c.Limits, c.Pools[0].Connections
	for what, d := range map[string][2]time.Duration{
		"TLS handshake":       {DefaultClientTimeouts.Handshake, 10 * time.Second},
		"a request's head":    {DefaultClientTimeouts.Head, 10 * time.Second},
		"silence in a body":   {route.Timeout.Idle, 30 * time.Second},
		"connect":             {connections.ConnectTimeout, 2 * time.Second},
		"first byte":          {route.Timeout.Request, 60 * time.Second},
		"all of it":           {route.Timeout.Total, 24 * time.Hour},
		"keep-alive":          {DefaultClientTimeouts.KeepAlive, 75 * time.Second},
		"HTTP/2 idle":         {engine.DefaultTimeoutsH2.Idle, 5 * time.Minute},
		"silence in a tunnel": {route.Timeout.Tunnel, time.Hour},
		"blocked write":       {loop.DefaultWriteTimeout.After, time.Minute},
		"pool, room":          {connections.Wait, 10 * time.Second},
		"pool, idle":          {connections.IdleTimeout, time.Minute},
		"pool, age":           {connections.MaxAge, 5 * time.Minute},
	} {
		if d[0] != d[1] {
			t.Errorf("%s: %v, want %v", what, d[0], d[1])
		}
	}
	for what, n := range map[string][2]int64{
		"head":                 {int64(limits.Head), 64 << 10},
		"fields":               {int64(limits.Fields), 100},
		"URI":                  {int64(limits.URI), 16 << 10},
		"attempts":             {int64(route.Retry.Attempts), 2},
		"retry budget, %":      {int64(100 * float64(route.Retry.Budget)), 20},
		"retry budget, least":  {engine.MinRetries, 10},
		"replayed body":        {engine.ReplayLimit, 64 << 10},
		"connections, backend": {int64(connections.PerBackend), 1024},
		"idle":                 {int64(connections.Idle), 1024},
		"connections":          {int64(limits.Connections), 100_000},
	} {
		if n[0] != n[1] {
			t.Errorf("%s: %d, want %d", what, n[0], n[1])
		}
	}
}

// pool returns a configuration that sends all requests to these backends.
func pool(backends ...string) string { return routed("", backends...) }

// routed is pool with more keys in its route, in YAML flow style.
func routed(route string, backends ...string) string {
	if route != "" {
		route = ", " + route
	}
	return fmt.Sprintf("listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { pool: app%s }\npools:\n  app: { backends: [%s] }\n",
		route, `"`+strings.Join(backends, `", "`)+`"`)
}
