// Command lbd is the load balancer's daemon, with the stock filters. An lbd with
// filters of one's own is a program like this one; examples/README.md shows how.
package main

import (
	"github.com/cirque-lb/lb/daemon"
)

// version is set by the linker.
var version = ""

func main() { daemon.Main(daemon.Program{Version: version, Processes: 2, ClearEnv: true}) }
