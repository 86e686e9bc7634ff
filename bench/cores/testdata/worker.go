// The suite adds this file to cmd/lbd. Files in a directory start and stop the recording of each worker.

package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"time"
)

var coresDir string // set by the linker

func init() {
	if len(os.Args) > 1 && os.Args[1] == "worker" {
		go record(filepath.Join(coresDir, fmt.Sprint(os.Getpid())))
	}
}

func record(prefix string) {
	runtime.CoresPlant = await("start") == "plant"
	debug.SetGCPercent(-1) // a freed line that another thread allocates would appear to be shared
	runtime.CoresStart()
	publish(prefix+".started", nil)
	await("stop")
	events, complete := runtime.CoresStop()
	if !complete {
		publish(prefix+".json", nil)
		return
	}
	publish(prefix+".json", accesses(events))
}

func await(name string) string {
	for {
		if text, _ := os.ReadFile(filepath.Join(coresDir, name)); len(text) > 0 {
			return string(text)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func publish(path string, value any) {
	text, _ := json.Marshal(value)
	if err := os.WriteFile(path+".new", text, 0o644); err != nil {
		log.Fatal(err)
	}
	os.Rename(path+".new", path)
}

// access is a copy of the type in bench/cores/count.go, which reads these records as JSON.
type access struct {
	Line, Thread, Site string
	Kind               byte
	Count              int
	Periodic           bool
}

func accesses(events []runtime.CoresEvent) (all []access) {
	type origin struct {
		site               string
		inPool, isPeriodic bool
	}
	type key struct {
		origin
		line   uintptr
		thread int64
		kind   byte
	}
	origins, counts := map[[10]uintptr]origin{}, map[key]int{}
	for i := range events {
		e := &events[i]
		o, known := origins[e.Stack]
		if !known {
			o.site, o.inPool, o.isPeriodic = siteOf(e.Stack[:])
			origins[e.Stack] = o
		}
		k := key{o, e.Address &^ 63, int64(e.Goroutine), e.Kind}
		if o.inPool { // the parts of a sync.Pool belong to processors
			k.thread = -1 - int64(e.Processor)
		}
		counts[k]++
	}
	lineOf, pid := lineNames(), os.Getpid()
	for k, n := range counts {
		all = append(all, access{lineOf(k.line), fmt.Sprint(pid, k.thread), k.site, k.kind, n, k.isPeriodic})
	}
	return all
}

// periodic matches the functions that a timer calls: the sweep of a thread, the writer of the access log, the
// statistics, the watchdog, and the watcher of the memory.
var periodic = regexp.MustCompile(`engine\.\(\*Thread\)\.Expired$|accesslog\.\(\*Log\)\.runWriter$|metrics\.Collect$|watchdog\.Run$|\.WatchMemory$`)

// siteOf returns the first caller outside of the runtime and of package sync.
func siteOf(stack []uintptr) (site string, inPool, isPeriodic bool) {
	found := false
	for frames, more := runtime.CallersFrames(stack), true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if f.Function == "" {
			break
		}
		isPeriodic = isPeriodic || periodic.MatchString(f.Function)
		if found {
			continue
		}
		site = fmt.Sprintf("%s %s:%d", filepath.Base(f.Function), filepath.Base(f.File), f.Line)
		inPool = inPool || strings.HasPrefix(f.Function, "sync.(*Pool)")
		pkg, _, _ := strings.Cut(f.Function, ".")
		found = pkg != "runtime" && !strings.Contains(pkg, "sync")
	}
	return site, inPool, isPeriodic
}

// lineNames returns a function that gives a line of a shared mapping the same name in all processes.
func lineNames() func(address uintptr) string {
	type mapping struct{ from, to, offset, inode uintptr }
	var shared []mapping
	text, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		log.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var m mapping
		var mode, device string
		fmt.Sscanf(line, "%x-%x %s %x %s %d", &m.from, &m.to, &mode, &m.offset, &device, &m.inode)
		if strings.HasSuffix(mode, "s") {
			shared = append(shared, m)
		}
	}
	return func(address uintptr) string {
		for _, m := range shared {
			if m.from <= address && address < m.to {
				return fmt.Sprintf("file %d %x", m.inode, address-m.from+m.offset)
			}
		}
		return fmt.Sprintf("process %d %x", os.Getpid(), address)
	}
}
