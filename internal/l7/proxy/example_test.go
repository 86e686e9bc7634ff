package proxy_test

import (
	"fmt"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/l7"
)

// Explain returns the route of a request, and the reason why other routes do not match.
func ExampleExplain() {
	c, err := config.Parse([]byte(`listeners: { web: { bind: ":80" } }
routes:
  - { match: { path: /api }, pool: api }
  - { match: { method: POST }, respond: { status: 405 } }
  - { pool: app }
pools:
  api: { backends: [ "10.0.0.1:80" ] }
  app: { backends: [ "10.0.0.2:80" ] }
`), config.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	result, err := proxy.Explain(c, nil, &l7.Request{Listener: "web", Method: "GET", Host: "shop.example", Target: "/apix"})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("pool %s, mismatches %q\n", result.Route.Pool, result.Mismatches)
	// Output: pool app, mismatches ["path" "method" ""]
}
