// Command profiled is lbd with workers that write a CPU profile to $LBD_WORKER_PROFILE, for the time
// $LBD_WORKER_PROFILE_FOR. make bench SUITE=profile runs it.
package main

import (
	"fmt"
	"os"
	"runtime/pprof"
	"time"

	"github.com/cirque-lb/lb/daemon"
)

func main() {

	if len(os.Args) > 1 && os.Args[1] == "worker" && os.Getenv("LBD_WORKER_PROFILE") != "" {
		if err := start(os.Getenv("LBD_WORKER_PROFILE"), os.Getenv("LBD_WORKER_PROFILE_FOR")); err != nil {
			fmt.Fprintln(os.Stderr, "profile:", err)
		}
	}
	daemon.Main(daemon.Program{})
}

func start(file, length string) error {
	d, err := time.ParseDuration(length)
	if err != nil {
		return err
	}
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return err
	}
	time.AfterFunc(d, func() {
		pprof.StopCPUProfile()
		f.Close()
	})
	return nil
}
