// Command latency measures how long small requests take while a proxy is far from saturated, beside nginx and HAProxy.
// The proxy has core 0. Run the command on core 1, which the clients and the origin share.
//
// ordinary.go has the loads of an ordinary site, and reloads.go a large site that is scraped and reloaded.
package main

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

var (
	builds  = driver.BuildFlags()
	rounds  = driver.RoundFlags(7, 6*time.Second)
	only    = driver.OnlyFlag()
	reloads = flag.Bool("reloads", false, "measure a large site during scrapes and reloads instead")
	quiet   = flag.Bool("quiet", false, "with -reloads: omit the scrapes and reloads")
	crowdAt = flag.String("crowd", "", "internal: be the other clients of the load in the argument, at this address")
)

func main() { driver.Main(run) }

func run() error {
	if *crowdAt != "" {
		return runCrowd(*crowdAt, flag.Arg(0))
	}
	debug.SetGCPercent(-1) // its pauses would hide those of the proxies
	dir, err := os.MkdirTemp("", "latency-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if *reloads {
		return duringReloads(dir)
	}
	return atOrdinaryLoads(dir)
}

// send calls request at random times, rate times a second, and appends how long the calls took.
// The times include the wait for a free connection, so that a pause counts for all requests in it.
func send(rate float64, length time.Duration, request func() error, times *[]time.Duration) (err error) {
	// time.Sleep would send a burst each millisecond
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return err
	}
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close()
	var mu sync.Mutex
	var all sync.WaitGroup
	end := time.Now().Add(length)
	for at := time.Now(); at.Before(end); at = at.Add(time.Duration(rand.ExpFloat64() / rate * 1e9)) {
		if wait := time.Until(at); wait > 0 {
			unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(wait))}, nil)
			timer.Read(make([]byte, 8))
		}
		began := time.Now()
		all.Go(func() {
			failed := request()
			mu.Lock()
			defer mu.Unlock()
			*times, err = append(*times, time.Since(began)), cmp.Or(err, failed)
		})
	}
	all.Wait()
	return err
}
