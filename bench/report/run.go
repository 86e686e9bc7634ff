package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

// A run is disturbed if the hypervisor withholds CPU time during it, or if other programs are busy just before or after it. A
// program that both starts and ends during the run goes unnoticed, because its time looks like that of the suite.
const (
	maxStolenShare = 0.02 // of all cores
	maxBusyShare   = 0.1  // of all cores, while the report runs nothing
	restSample     = 2 * time.Second
)

// result describes one run of a command.
type result struct {
	output       string
	exit         error  // a suite that fails may still have printed its tables
	disturbance  string // empty if there was none
	otherMachine string // empty if the run was on the machine that the page names
}

// undisturbed repeats a run until nothing has disturbed it. After the last try, it returns a disturbed one.
func undisturbed(tries int, run func() (result, error)) (result, error) {
	for try := 1; ; try++ {
		r, err := run()
		if err != nil || r.disturbance == "" || try >= tries {
			return r, err
		}
		fmt.Printf("the run is repeated, because %s\n", r.disturbance)
	}
}

func execute(command string) (result, error) {
	fmt.Println("$", command)
	var out bytes.Buffer
	var r result
	c := exec.Command("bash", "-c", command)
	c.Env = append(os.Environ(), "MAKEFLAGS=", "ARGS=") // or a command without ARGS would get those of the report
	c.Stdout, c.Stderr = io.MultiWriter(os.Stdout, &out), os.Stderr
	rest := func() { time.Sleep(restSample) }
	before, errBefore := cpuDuring(rest)
	during, errDuring := cpuDuring(func() { r.exit = c.Run() })
	rest() // the suite's processes are still ending
	after, errAfter := cpuDuring(rest)
	r.output, r.disturbance = out.String(), disturbance(before, during, after)
	return r, errors.Join(errBefore, errDuring, errAfter)
}

func disturbance(before, during, after cpuTime) string {
	if stolen := during.stolen / during.total(); stolen > maxStolenShare {
		return fmt.Sprintf("the hypervisor withheld %.0f %% of the CPU time", 100*stolen)
	}
	if busy := max(before.busy/before.total(), after.busy/after.total()); busy > maxBusyShare {
		return fmt.Sprintf("other programs used %.0f %% of the CPU time", 100*busy)
	}
	return ""
}

// missed returns the targets that the suite has missed, or "".
func (r result) missed() string {
	var all []string
	for line := range strings.Lines(r.output) {
		if targets, ok := strings.CutPrefix(line, driver.MissedLabel); ok {
			all = append(all, strings.TrimSpace(targets))
		}
	}
	return strings.Join(all, "; ")
}

// notes returns what a reader of the run's figures must know.
func (r result) notes() (all []string) {
	if r.otherMachine != "" {
		all = append(all, "**Another machine:** "+r.otherMachine)
	}
	if r.disturbance != "" {
		all = append(all, "**Disturbed run:** "+r.disturbance+".")
	}
	if missed := r.missed(); missed != "" {
		all = append(all, "**Missed targets:** "+missed+".")
	}
	return all
}

// cpuTime sums the clock ticks of all cores.
type cpuTime struct{ busy, idle, stolen float64 }

func (c cpuTime) total() float64 { return c.busy + c.idle + c.stolen }

func cpuDuring(do func()) (cpuTime, error) {
	first, errFirst := readCPUTime()
	do()
	last, errLast := readCPUTime()
	return cpuTime{last.busy - first.busy, last.idle - first.idle, last.stolen - first.stolen}, errors.Join(errFirst, errLast)
}

func readCPUTime() (cpuTime, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return cpuTime{}, err
	}
	var user, nice, system, idle, ioWait, irq, softIRQ, steal float64
	_, err = fmt.Sscan(strings.TrimPrefix(string(text), "cpu"), &user, &nice, &system, &idle, &ioWait, &irq, &softIRQ, &steal)
	if err != nil {
		return cpuTime{}, fmt.Errorf("read /proc/stat: %w", err)
	}
	return cpuTime{busy: user + nice + system + irq + softIRQ, idle: idle + ioWait, stolen: steal}, nil
}
