package main

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// resources are those of lbd and its workers.
type resources struct {
	memory      int // private bytes; pages of files are shared, and become resident with use
	fds         int
	goroutines  int // of the workers
	connections int
	workers     int
}

func (r resources) String() string {
	return fmt.Sprintf("%.1f MiB, %d fds, %d goroutines, %d clients", float64(r.memory)/(1<<20), r.fds, r.goroutines, r.connections)
}

// grown lists the resources that have grown by more than the fluctuation of a heap.
func (r resources) grown(later resources) string {
	var all []string
	if most := r.memory + r.memory/10 + 8<<20; later.memory > most {
		all = append(all, fmt.Sprintf("memory is over %d MiB", most>>20))
	}
	if later.fds > r.fds+4 {
		all = append(all, "descriptors leak")
	}
	if later.goroutines > r.goroutines+8 {
		all = append(all, "goroutines leak")
	}
	if later.workers != r.workers {
		all = append(all, fmt.Sprintf("%d workers", later.workers))
	}
	return strings.Join(all, ", ")
}

// rest waits until all connections of clients and to backends are closed, and measures.
func (s *site) rest() (r resources, err error) {
	if !poll.Until(settleTime, 500*time.Millisecond, func() bool { r = s.measure(); return r.connections == 0 }) {
		return r, fmt.Errorf("%d clients are still connected %v after they left", r.connections, settleTime)
	}
	time.Sleep(12 * time.Second) // until HTTP/2 connections to backends have expired
	return s.measure(), nil
}

func (s *site) measure() (r resources) {
	family := rig.Family(s.supervisor())
	r.workers = len(family) - 1
	for _, pid := range family {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, private, _ := strings.Cut(string(status), "RssAnon:")
		kB := 0
		fmt.Sscan(private, &kB)
		r.memory += kB << 10
		fds, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
		r.fds += len(fds)
	}
	page, err := s.node.Metrics()
	if err != nil {
		return r
	}
	for lines := bufio.NewScanner(bytes.NewReader(page)); lines.Scan(); {
		name, value, _ := strings.Cut(lines.Text(), " ")
		n, _ := strconv.ParseFloat(value, 64)
		name, _, _ = strings.Cut(name, "{")
		switch name {
		case "lbd_worker_goroutines":
			r.goroutines += int(n)
		case "lbd_connections":
			r.connections += int(n)
		}
	}
	return r
}
