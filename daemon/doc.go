// Package daemon runs a proxy that a Go program describes. The program's main function ends with one call:
//
//	daemon.Main(daemon.Program{Config: &config.Config{...}})
//
// The result is a complete Cirque node, with upgrades under load, the fast path, clusters, lbctl and the dashboard. lbd
// itself is such a program. The documentation of package lb has a complete example, and [Program] explains which code
// runs in which process.
//
// Before 1.0, the changelog lists each incompatible change to this package.
// It also compiles on macOS, so that a program's unit tests run there, but Main needs Linux.
package daemon
