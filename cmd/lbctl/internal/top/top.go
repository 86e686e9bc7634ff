// Package top is a live terminal view of where traffic goes and where it fails. `lbctl top` runs a
// Viewer, which reads the counters of the admin API at intervals.
//
// model.go turns counters into rates and handles keys, view.go lays out the lines, and screen.go drives the
// terminal. Start at Viewer.Run.
package top

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// Client is the part of admin.Client that a Viewer uses.
type Client interface {
	Traffic(context.Context) (admin.Traffic, error)
	LastMinutes(context.Context) (admin.LastMinutes, error)
	SetBackendOverride(context.Context, api.BackendOverride, api.ChangeOptions) error
}

// Viewer shows the traffic of one lbd.
type Viewer struct {
	Client  Client
	Timeout time.Duration // time limit for each request
	Every   time.Duration // interval between updates; must be positive
	Routes  bool          // list routes instead of backends
	Hosts   bool          // list hosts instead
	Minutes bool          // the rows cover the last minutes, instead of the time since the last update
	Width   int           // the most columns that Print uses for text; 0 means no limit
}

func (v Viewer) newModel() *model {
	m := newModel()
	if v.Hosts {
		m = newHostModel()
	} else if v.Routes {
		m = newRouteModel()
	}
	m.overMinutes = v.Minutes
	return m
}

// update gives the model a new sample.
func (v Viewer) update(ctx context.Context, m *model) error {
	ctx, cancel := context.WithTimeout(ctx, v.Timeout)
	defer cancel()
	t, err := v.Client.Traffic(ctx)
	if err != nil {
		return err
	}
	m.learn(t)
	if !m.overMinutes {
		return nil
	}
	minutes, err := v.Client.LastMinutes(ctx)
	if err == nil {
		m.learnMinutes(minutes)
	}
	return err
}

// Print prints the view count times, one below the other. If asJSON is set, it prints lbd's raw counters as JSON
// instead. If count is 0, it continues until ctx ends. Print stops at the first request that fails, and returns the
// error.
func (v Viewer) Print(ctx context.Context, out io.Writer, count int, asJSON bool) error {
	m := v.newModel()
	ticker := time.NewTicker(v.Every)
	defer ticker.Stop()
	for i := 0; ; i++ {
		if err := v.update(ctx, m); err != nil {
			return err
		}
		switch {
		case asJSON:
			var counters any = m.last
			if v.Minutes {
				counters = m.minutes
			}
			if err := json.NewEncoder(out).Encode(counters); err != nil {
				return err
			}
			if i+1 == count {
				return nil
			}
		case i > 0: // print from the second sample on, because a rate needs two
			for _, line := range m.lines(v.Width, 0) {
				fmt.Fprintln(out, line.text)
			}
			if i == count {
				return nil
			}
			fmt.Fprintln(out)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
	}
}

// Run shows the live view on a terminal until the user quits or ctx ends. If the first request to lbd fails, Run
// returns the error. Later failures are only shown in the view.
func (v Viewer) Run(ctx context.Context, in, out *os.File) error {
	m := v.newModel()
	if err := v.update(ctx, m); err != nil {
		return err // nothing to restore: the terminal's mode has not been changed yet
	}
	s, err := openScreen(in, out)
	if err != nil {
		return err
	}
	defer s.close()
	m.blocks = s.blocks
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, unix.SIGWINCH)
	defer signal.Stop(resized)
	ticker := time.NewTicker(v.Every)
	defer ticker.Stop()
	for {
		s.draw(m)
		select {
		case <-ctx.Done():
			return nil
		case <-resized:
		case k := <-s.keys:
			if m.key(k) {
				return nil
			}
			v.sendOverride(ctx, m)
		case <-ticker.C:
			if m.paused {
				continue
			}
			if err := v.update(ctx, m); err != nil {
				m.message = err.Error() // show the error and carry on, because lbd may recover
			}
		}
	}
}

// sendOverride executes the override that the user confirmed.
func (v Viewer) sendOverride(ctx context.Context, m *model) {
	if m.override == nil {
		return
	}
	o := *m.override
	m.override = nil
	ctx, cancel := context.WithTimeout(ctx, v.Timeout)
	defer cancel()
	if err := v.Client.SetBackendOverride(ctx, o, api.ChangeOptions{}); err != nil {
		m.message = err.Error()
		return
	}
	m.message = o.ID.String() + map[bool]string{true: " is draining", false: " gets new requests"}[o.Drain != nil && *o.Drain]
}
