// Command lbd is the load balancer's daemon, with the stock filters. A proxy of your own is a
// program like this one: see package daemon.
package main

import (
	"github.com/cirque-lb/lb/daemon"
)

// version is set by the linker.
var version = ""

func main() { daemon.Main(daemon.Program{Version: version, Processes: 2, ClearEnv: true}) }
