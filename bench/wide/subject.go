package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The names of the subjects.
const (
	lbd      = "lbd"
	older    = "older lbd"
	plainLBD = "lbd without the feature" // the reference where no peer has it
	nginx    = "nginx"
	haproxy  = "HAProxy"
)

// A subject is one running proxy of a row.
type subject struct {
	*rig.Running
	row  row
	site *site
	addr string       // of the measured requests
	next atomic.Int64 // numbers the requests

	costs    []float64 // µs for each operation, or for each second at rest; one value for each round
	bodySize float64   // the mean, in the last round
	note     string
}

func (r row) subjects() []string {
	names := []string{lbd}
	if !r.nginx.lacks {
		names = append(names, nginx)
	}
	if !r.haproxy.lacks {
		names = append(names, haproxy)
	}
	if len(names) == 1 {
		names = append(names, plainLBD)
	}
	if builds.Against != "" {
		names = append(names, older)
	}
	return names
}

func start(name string, r row, site *site, origin *origin) (_ *subject, err error) {
	var program rig.Proxy
	switch name {
	case plainLBD:
		r = row{}
		fallthrough
	case lbd:
		program = rig.LBDAt(builds.LBD, r.lbdConfig(origin.backends))
	case older:
		program = rig.LBDAt(builds.Against, r.lbdConfig(origin.backends))
	case nginx:
		program, err = r.nginxProxy(origin.backends)
	case haproxy:
		program, err = r.haproxyProxy(origin.backends)
	}
	if err != nil {
		return nil, err
	}
	program.Log = filepath.Join(site.dir, name+".log") // HAProxy writes its access log there
	_ = os.Remove(program.Log)                         // the first row finds none
	if r.client != resting {
		program = *program.Pinned(0)
	}
	admin := rig.FreeAddr()
	running, err := program.Start("", "{site}", site.dir, "{other}", origin.other, "{admin}", admin, "{bcrypt}", site.bcrypt)
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, rig.LogTail(program.Log))
	}
	s := &subject{Running: running, row: r, site: site, addr: running.Addr}
	if r.scrape {
		s.addr = admin
	}
	return s, nil
}

// warmUp checks that the feature is in force, and brings the proxy into its steady state.
func (s *subject) warmUp() error {
	for _, step := range s.row.before {
		if _, err := s.run(s.Addr, step, 0); err != nil {
			return err
		}
	}
	if s.row.sticky {
		response, err := http.Get("http://" + s.Addr + "/")
		if err != nil {
			return err
		}
		response.Body.Close()
		cookie, _, _ := strings.Cut(response.Header.Get("Set-Cookie"), ";")
		if cookie == "" {
			return errors.New("the response sets no cookie")
		}
		s.row.cookies = browserCookies + "; " + cookie
	}
	_, err := s.run(s.addr, s.row.load, 400*time.Millisecond)
	return err
}

// round adds one value to the costs.
func (s *subject) round() error {
	if s.row.client == resting {
		const length = 4 * time.Second // a multiple of the checks' interval
		before := s.CPU()
		time.Sleep(length)
		s.costs = append(s.costs, float64((s.CPU()-before).Microseconds())/length.Seconds())
		s.note = fmt.Sprintf("%d MiB", s.ProportionalMemory()>>20)
		return nil
	}
	r, err := s.run(s.addr, s.row.load, rounds.Length)
	if err != nil {
		return err
	}
	s.costs, s.bodySize = append(s.costs, float64(r.cpu.Nanoseconds())/1e3/float64(r.operations)), float64(r.bytes)/float64(r.operations)
	if s.row.compressed {
		s.note = fmt.Sprintf("%.0f bytes", s.bodySize)
	}
	return nil
}

func (s *subject) profile(file string) error {
	c := s.Node().CtlCommand(context.Background(), "worker", "profile", "--seconds", "4", "-w", file)
	if err := c.Start(); err != nil {
		return err
	}
	l := s.row.load
	l.count = 0
	_, err := s.run(s.addr, l, 5*time.Second)
	return errors.Join(err, c.Wait())
}
