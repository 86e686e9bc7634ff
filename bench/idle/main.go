// Command idle keeps many idle keep-alive connections to one lbd. It measures the growth of the
// worker's resident memory per connection.
//
// Every connection gets one response before it is idle. The clients use several addresses of
// 127/8, because one has too few ports, and several processes if the limit of open files is low,
// with as many workers. The exit status is 1 if the target is missed or a connection was lost.
// Start at main, then run; holders.go has the clients.
package main

import (
	"flag"
	"fmt"
	"log"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Growth of RSS by one idle connection, at most.
const (
	plainTarget = 500
	tlsTarget   = 3_700 // a quarter of nginx
)

func main() {
	log.SetFlags(0)
	binary := flag.String("lbd", "bin/lbd", "the lbd binary")
	n := flag.Int("n", 100_000, "connections")
	secure := flag.Bool("tls", false, "over TLS: use fewer, for all must be there before the first has idled for 75 s")
	holder := flag.String("holder", "", "for ourselves: hold -n connections to this address")
	block := flag.Int("block", 0, "for ourselves: where their addresses begin")
	flag.Parse()
	if *holder != "" {
		hold(*holder, *n, *block, *secure)
		return
	}
	rig.EndOnInterrupt()
	if err := run(*binary, *n, *secure); err != nil {
		log.Fatalf("bench: %v", err)
	}
}

func run(binary string, n int, secure bool) error {
	files, err := raiseFiles(uint64(n) + 4096)
	if err != nil {
		return err
	}
	workers := (n + files*3/4 - 1) / (files * 3 / 4) // the kernel does not spread them evenly
	origin, err := rig.TCPOrigin(serveOrigin)
	if err != nil {
		return err
	}
	defer origin.Close()
	s, err := start(binary, origin.Addr, workers, secure)
	if err != nil {
		return err
	}
	defer s.Stop()
	first, err := s.hold(1000*workers, files, 0) // for everything that is allocated once
	defer first.end()
	if err != nil {
		return err
	}
	before, begun := rig.Resident(s.workers), time.Now()
	held, err := s.hold(n, files, 1)
	defer held.end()
	if err != nil {
		return err
	}
	took := time.Since(begun)
	each := float64(rig.Resident(s.workers)-before) / float64(n)
	if lost, err := held.lost(); lost > 0 || err != nil {
		return fmt.Errorf("%d of %d connections were lost: %v", lost, n, err)
	}
	target := float64(plainTarget)
	if secure {
		target = tlsTarget
	}
	fmt.Printf("%d idle connections of %d workers, made in %.1f s: %.0f bytes each (target <= %.0f)\n", n, workers, took.Seconds(), each, target)
	if each > target {
		return fmt.Errorf("an idle connection costs %.0f bytes, target <= %.0f", each, target)
	}
	return nil
}

// server is an lbd with one thread per worker.
type server struct {
	*rig.Running
	secure  bool
	workers []int
}

func start(binary, origin string, workers int, secure bool) (*server, error) {
	listener := ""
	if secure {
		listener = ", protocol: https, tls: { certificates: [ { cert: {dir}/cert.pem, key: {dir}/cert.key } ] }"
	}
	lbd := rig.LBDWith(workers, `
limits: { connections: 1000000, per_client: off }
listeners: { web: { bind: "127.0.0.1:{port}"`+listener+` } }
routes: [ { pool: app } ]
pools: { app: { backends: ["{origin}"] } }
`)
	lbd = rig.LBDAt(binary, lbd.Config)
	r, err := lbd.Start(origin)
	if err != nil {
		return nil, err
	}
	if err := r.Node().AwaitReady(workers); err != nil {
		r.Stop()
		return nil, err
	}
	return &server{r, secure, rig.Children(r.Pid)}, nil
}

// raiseFiles raises the limit of open files of this process and its children to n, or to the
// permitted maximum, and returns it.
func raiseFiles(n uint64) (int, error) {
	var have unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &have); err != nil {
		return 0, err
	}
	limit := unix.Rlimit{Cur: n, Max: max(n, have.Max)}
	if unix.Setrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		return int(n), nil
	}
	limit = unix.Rlimit{Cur: have.Max, Max: have.Max}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 0, fmt.Errorf("raise the limit of open files to %d: %w", have.Max, err)
	}
	return int(have.Max), nil
}
