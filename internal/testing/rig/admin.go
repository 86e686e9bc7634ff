package rig

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// Admin is a client of lbd's admin API, whose URLs begin with http://lbd.
type Admin struct{ *http.Client }

// NewAdmin returns a client that connects for each request, like lbctl. The time-out also bounds each wait.
func NewAdmin(socket string, timeout time.Duration) Admin {
	return Admin{&http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}}}}
}

// Change posts a JSON body. A status other than 2xx is an error.
func (a Admin) Change(path, body string) error {
	res, err := a.Post("http://lbd"+path, "application/json", strings.NewReader(body))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if text, _ := io.ReadAll(res.Body); res.StatusCode/100 != 2 {
		return fmt.Errorf("%s: %s: %s", path, res.Status, text)
	}
	return nil
}

// Upgrade replaces the n workers by those of a program, and waits until the old ones have ended.
func (a Admin) Upgrade(program string, n int) error {
	program, err := filepath.Abs(program)
	if err != nil {
		return err
	}
	if err := a.Change("/v1/upgrade", fmt.Sprintf(`{"binary":%q}`, program)); err != nil {
		return err
	}
	return a.AwaitReady(n)
}

type worker struct {
	PID   int    `json:"pid"`
	State string `json:"state"`
}

func (a Admin) workers() ([]worker, error) {
	res, err := a.Get("http://lbd/v1/status")
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	var status struct{ Workers []worker }
	err = json.NewDecoder(res.Body).Decode(&status)
	return status.Workers, err
}

// AwaitReady waits until lbd has n workers, and all are ready.
func (a Admin) AwaitReady(n int) error {
	if err := a.awaitWorkers(n, 20*time.Millisecond, func(w worker) bool { return w.State != "ready" }); err != nil {
		return fmt.Errorf("wait for %d ready workers: %w", n, err)
	}
	return nil
}

// ReplaceWorker kills one of n workers with KillWorker, and waits until another one is ready.
func (a Admin) ReplaceWorker(index, n int, lost func(ports map[uint16]bool)) error {
	all, err := a.workers()
	if err != nil {
		return err
	}
	victim := all[index%len(all)].PID
	if err := KillWorker(victim, lost); err != nil {
		return fmt.Errorf("kill worker %d: %w", victim, err)
	}
	if err := a.awaitWorkers(n, 10*time.Millisecond, func(w worker) bool { return w.PID == victim }); err != nil {
		return fmt.Errorf("wait for the replacement of worker %d: %w", victim, err)
	}
	return a.AwaitReady(n)
}

// awaitWorkers waits until lbd has n workers, of which none is unwanted.
func (a Admin) awaitWorkers(n int, interval time.Duration, unwanted func(worker) bool) (err error) {
	var all []worker
	if poll.Until(a.Timeout, interval, func() bool {
		all, err = a.workers()
		return err == nil && len(all) == n && !slices.ContainsFunc(all, unwanted)
	}) {
		return nil
	}
	return fmt.Errorf("after %v, lbd has %v (%v)", a.Timeout, all, err)
}
