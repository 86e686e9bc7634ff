// Command balancer spreads requests over the healthy servers in $BACKENDS, and speaks TLS to them.
package main

import (
	"os"
	"strings"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/daemon"
)

func main() {
	pool := config.Pool{
		TLS:   &config.ClientTLS{ServerName: "app.example", CA: os.Getenv("CA_FILE")},
		Check: &config.Check{HTTP: "/healthz"},
	}
	for address := range strings.FieldsSeq(os.Getenv("BACKENDS")) {
		pool.Backends = append(pool.Backends, config.Backend{Address: address})
	}
	daemon.Main(daemon.Program{Config: &config.Config{
		Listeners: map[string]config.Listener{"web": {Bind: []string{os.Getenv("LISTEN")}}},
		Routes:    []config.Route{{Pool: "app"}},
		Pools:     map[string]config.Pool{"app": pool},
	}})
}
