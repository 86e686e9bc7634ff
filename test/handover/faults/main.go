// Command faults kills or stalls a worker at each step of a handover, and checks every TLS record that the clients receive.
//
// Two workers that seal records with one state would reuse a nonce. So each record must open under the next sequence number,
// and a connection may be lost only with a killed worker. The steps are found by ptrace; lbd has no hook for them.
// Start at run; trace.go finds the steps, and capture.go checks the records.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The main thread never ends, so it must not become a tracer.
func init() { runtime.LockOSThread() }

type options struct {
	lbd, other  string
	connections int
	patience    time.Duration
}

// A trial is one fault in one handover.
type trial struct {
	step   step
	delay  time.Duration // how long the step afterRandomTime waits
	victim side
	stall  time.Duration // 0: SIGKILL
}

// longStall exceeds the 10 s that an old worker waits for a reply.
const shortStall, longStall = 500 * time.Millisecond, 12 * time.Second

func (t trial) String() string {
	fault, when := "kill", t.step.name
	if t.stall > 0 {
		fault = fmt.Sprint("stall ", t.stall)
	}
	if t.delay > 0 {
		when = fmt.Sprint(t.delay, " ", when)
	}
	return fmt.Sprintf("%s worker: %s %s", t.victim, fault, when)
}

func main() {
	log.SetFlags(0)
	var o options
	flag.StringVar(&o.lbd, "lbd", "bin/lbd", "the lbd binary")
	flag.StringVar(&o.other, "other", "", "the binary after the upgrade (default: the same)")
	flag.IntVar(&o.connections, "connections", 160, "connections per trial; more than 126 need a second batch")
	flag.DurationVar(&o.patience, "patience", 30*time.Second, "time limit for a connection to make progress")
	random := flag.Int("random", 24, "trials at random instants")
	short := flag.Bool("short", false, "the kills, one long stall of each worker, and 2 random instants")
	only := flag.String("only", "", "run the trials whose names match this regular expression")
	flag.Parse()
	if o.other == "" {
		o.other = o.lbd
	}
	if *short {
		*random = 2
	}
	rig.EndOnInterrupt()
	if err := run(o, trials(*short, *random), *only); err != nil {
		log.Fatalf("handover-faults: %v", err)
	}
}

func trials(short bool, random int) (all []trial) {
	faults, sides := []time.Duration{0, shortStall, longStall}, []side{oldWorker, newWorker}
	for _, s := range steps {
		for _, victim := range sides {
			for _, stall := range faults {
				if !short || stall == 0 || stall == longStall && s.name == "before the reply" {
					all = append(all, trial{step: s, victim: victim, stall: stall})
				}
			}
		}
	}
	for i := range random {
		delay := time.Duration(1+rand.N(30_000)) * time.Microsecond
		all = append(all, trial{step: afterRandomTime, delay: delay, victim: sides[i%2], stall: faults[i/2%3]})
	}
	return all
}

// errMissed: the tracer saw no such step, which happens on a busy host. The trial proves nothing, and is repeated.
var errMissed = errors.New("the handover did not reach the step")

const maxTries = 3

func run(o options, all []trial, only string) error {
	selected, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	all = slices.DeleteFunc(all, func(t trial) bool { return !selected.MatchString(t.String()) })
	if len(all) == 0 {
		return fmt.Errorf("-only: no trial matches %q", only)
	}
	failed, records := 0, 0
	for _, t := range all {
		r, err := t.run(o)
		for try := 1; try < maxTries && err == errMissed; try++ {
			r, err = t.run(o)
		}
		verdict := "ok"
		records += r.records
		if err != nil {
			failed, verdict = failed+1, fmt.Sprintf("FAILED: %.2000v", err)
		}
		fmt.Printf("%-58v %6d records, %3d of %d lost  %s\n", t, r.records, r.lost, o.connections, verdict)
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d trials failed", failed, len(all))
	}
	fmt.Printf("%d trials, %d records: each opens under its own sequence number, and only kills cost connections\n", len(all), records)
	return nil
}

type result struct{ records, lost int }

func (t trial) run(o options) (r result, err error) {
	workers := 1
	if t.stall == longStall { // in an upgrade, the new supervisor would kill a worker that is silent for 10 s
		workers = 2
	}
	s, err := startSite(o, workers)
	defer s.close()
	if err != nil {
		return r, err
	}
	if lost := s.lost(); len(lost) > 0 {
		return r, fmt.Errorf("before the upgrade: %w", lost[0])
	}
	name, old, err := s.oldWorker()
	if err != nil {
		return r, err
	}
	injected, err := t.inject(s.proxy.Pid, old)
	if err != nil {
		return r, err
	}
	go s.handOver(name) // may fail by the fault
	select {
	case err = <-injected:
	case <-time.After(o.patience + t.stall):
		err = errMissed
	}
	// After a fault, the old worker may keep the connections that were left.
	poll.Until(3*time.Second, 10*time.Millisecond, func() bool { return hasEnded(old) })
	lost := s.lost()
	r.lost = len(lost)
	if r.lost > 0 && t.stall > 0 {
		err = errors.Join(err, fmt.Errorf("lost without a kill: %w", lost[0]))
	}
	records, wrong := s.finish()
	r.records = records
	if err == errMissed && wrong == nil && r.lost == 0 {
		return r, err
	}
	if err = errors.Join(wrong, err); err != nil {
		err = fmt.Errorf("%w\n%s", err, s.log)
	}
	return r, err
}

// strike runs while the worker of the step is held. Its other threads stop at their next system call.
func (t trial) strike(victim int, held bool) error {
	switch {
	case t.stall == 0:
		if err := syscall.Kill(victim, syscall.SIGKILL); err != nil && t.delay == 0 {
			return fmt.Errorf("kill worker %d: %w", victim, err)
		}
		poll.Until(time.Minute, time.Millisecond, func() bool { return hasEnded(victim) })
		return nil
	case held:
		time.Sleep(t.stall)
		return nil
	}
	if err := poll.Stop(victim); err != nil && t.delay == 0 { // at a random instant, the old worker may have ended
		return fmt.Errorf("stop worker %d: %w", victim, err)
	}
	return nil
}
