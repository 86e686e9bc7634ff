package config_test

import (
	"fmt"

	"github.com/cirque-lb/lb/internal/config"
)

const document = `listeners: { web: { bind: ":80" } }
routes: [ { pool: app } ]
pools: { app: { backends: [ "10.0.0.1:80" ] } }
`

// Parse returns the configuration with all defaults.
func ExampleParse() {
	c, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	pool := c.Pools[0]
	fmt.Println(pool.Name, pool.Balance, pool.Backends[0].Address, pool.Backends[0].Weight)
	// Output: app ewma 10.0.0.1:80 1
}

// An error has the place in the document, and a hint if there is an obvious fix.
func ExampleParse_error() {
	_, err := config.Parse([]byte("limits: { head: 16KiB, feilds: 50 }\n"), config.Options{File: "lbd.yaml"})
	fmt.Println(err)
	// Output:
	// lbd.yaml:1:24: LB1006 unknown key "feilds"
	//    1 | limits: { head: 16KiB, feilds: 50 }
	//      |                        ^^^^^^ did you mean "fields"?
}

// Diff describes what a new configuration changes.
func ExampleAddBackend_changes() {
	old, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	text, err := config.AddBackend([]byte(document), "app", config.Backend{Address: "10.0.0.2:80", Weight: 1})
	if err != nil {
		fmt.Println(err)
		return
	}
	new, err := config.Parse(text, config.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, change := range config.Diff(old, new) {
		fmt.Println(change)
	}
	// Output:
	// added pools.app.backends.10.0.0.2:80
}
