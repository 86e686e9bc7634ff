package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// An experiment is one proxy with its origins and clients.
type experiment struct {
	options
	work    string // directory of the clients' programs
	lingers bool   // old workers may stay

	site    *site
	holders map[string]*holder // by name; complete before the origins start
	ending  chan struct{}      // closed after the last upgrade
}

func (e *experiment) run(rows []row, r *report) (err error) {
	if len(rows) == 0 {
		return nil
	}
	e.holders, e.ending = map[string]*holder{}, make(chan struct{})
	for _, row := range rows {
		e.holders[row.name] = newHolder(e, row)
	}
	e.site = new(site)
	defer e.site.close()
	if err := e.site.start(e); err != nil {
		return err
	}
	for _, h := range e.holders {
		go h.run()
		defer h.cancel()
	}
	e.awaitProgress()
	done, err := e.upgradeAll()
	if !e.lingers {
		old := e.site.oldWorkers()
		r.upgrades, r.oldProcesses, r.oldMemory = done, len(old), rig.Resident(old)
	}
	close(e.ending)
	e.await("does not end", func(*holder) bool { return false })
	if e.proxy == "lbd" {
		err = errors.Join(err, e.site.checkFallbacks(), e.checkAccessLog())
	}
	for _, row := range rows {
		r.results = append(r.results, e.holders[row.name].result())
	}
	return err
}

// upgradeAll returns the number of completed upgrades.
func (e *experiment) upgradeAll() (int, error) {
	for i := range e.upgrades {
		began := time.Now()
		if err := e.upgrade(i); err != nil {
			return i, fmt.Errorf("upgrade %d: %w", i+1, err)
		}
		took := time.Since(began)
		time.Sleep(time.Second)
		e.awaitProgress()
		log.Printf("%d of %d: took %.1f s; old processes: %d", i+1, e.upgrades, took.Seconds(), len(e.site.oldWorkers()))
	}
	if e.lingers {
		time.Sleep(3 * e.drain)
		e.awaitProgress()
	}
	return e.upgrades, nil
}

func (e *experiment) upgrade(i int) error {
	switch {
	case e.proxy != "lbd":
		return e.site.replaceWorkers(e.site.proxy.Reload)
	case e.reload:
		return e.site.reloadLBD(i)
	}
	if err := e.site.checkFallbacks(); err != nil {
		return err
	}
	binary, err := filepath.Abs(filepath.Join([]string{e.other, e.bin}[i%2], "lbd"))
	if err != nil {
		return err
	}
	if err := e.site.replaceWorkers(func() error { return e.site.proxy.Node().Ctl("upgrade", "--binary", binary) }); err != nil {
		return err
	}
	if !e.lingers && !poll.Until(e.patience, 20*time.Millisecond, func() bool { return len(e.site.oldWorkers()) == 0 }) {
		return fmt.Errorf("the old workers %v still run after %v, with the backend connections of %v",
			e.site.oldWorkers(), e.patience, e.leftBehind())
	}
	return e.site.awaitBinary(binary)
}

// leftBehind names the clients whose last backend connection is in an old worker.
func (e *experiment) leftBehind() (names []string) {
	sockets, _ := exec.Command("ss", "-Htnp").Output()
	for line := range strings.Lines(string(sockets)) {
		if !slices.ContainsFunc(e.site.oldWorkers(), func(pid int) bool { return strings.Contains(line, fmt.Sprintf("pid=%d,", pid)) }) {
			continue
		}
		for name, h := range e.holders {
			if h.observed().from == strings.Fields(line)[3] {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return names
}

// awaitProgress wakes the idle clients, and waits until each client has passed another message.
func (e *experiment) awaitProgress() {
	before := map[*holder]int64{}
	for _, h := range e.holders {
		before[h] = h.messages.Load()
		select {
		case h.wake <- struct{}{}:
		default:
		}
	}
	e.await("makes no progress", func(h *holder) bool {
		return h.messages.Load() > before[h] || h.verb == verbPoll && h.observed().exchanges > 0
	})
}

// await waits until each client has ended or meets a condition. The others count as cut.
func (e *experiment) await(failure string, met func(*holder) bool) {
	end := time.Now().Add(e.patience)
	for _, h := range e.holders {
		if !poll.Until(time.Until(end), 10*time.Millisecond, func() bool { return h.ended.Load() || met(h) }) {
			h.fail(fmt.Errorf("%s within %v", failure, e.patience))
			h.ended.Store(true)
		}
	}
}

func (e *experiment) hasEnded() bool {
	select {
	case <-e.ending:
		return true
	default:
		return false
	}
}

// pause sleeps, but not beyond the last upgrade.
func (e *experiment) pause(d time.Duration) {
	select {
	case <-e.ending:
	case <-time.After(d):
	}
}

// buildOther links this source with other flags, and returns the directory.
func buildOther() (string, error) {
	const dir = "bin/other"
	c := exec.Command("go", "build", "-ldflags", "-s -w -X main.version=other", "-o", dir+"/", "./cmd/lbd")
	c.Stderr = os.Stderr
	if err := c.Run(); err != nil {
		return "", fmt.Errorf("%s: %w", c, err)
	}
	return dir, nil
}
