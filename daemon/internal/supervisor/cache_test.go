package supervisor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// cacheOf identifies the memory of a worker's cache.
func cacheOf(t *testing.T, pid int) uint64 { return fileOf(t, pid, control.FDCache) }

// limitsOf identifies the memory for limits of a worker without disks.
func limitsOf(t *testing.T, pid int) uint64 { return fileOf(t, pid, control.FDDisks) }

func needRoot(t *testing.T) {
	testenv.Need(t, testenv.OtherProcesses)
}

func fileOf(t *testing.T, pid, fd int) uint64 {
	t.Helper()
	needRoot(t)
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", pid, fd), &st); err != nil {
		t.Fatal(err)
	}
	return st.Ino
}

// The memory outlives each worker and supervisor, because some process always has it open.
func TestWorkersShareTheirMemoryAfterRestartsAndUpgrades(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, document := shortDir(t), "cache: { memory: 64MiB }\n"+documentOn(porttest.Free(t))
	s := startSupervisor(t, dir, document)
	before := pids(s.report(t, bothReady).Workers)
	memory, limits := cacheOf(t, before[0]), limitsOf(t, before[0])
	s.cmd.Process.Kill()
	s.cmd.Wait()

	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, document))
	same := func(when string) {
		t.Helper()
		for _, w := range sv.Workers()[:2] { // the others drain
			if got := cacheOf(t, w.PID); got != memory {
				t.Errorf("%s, worker %d has memory %d, want %d", when, w.PID, got, memory)
			}
			if got := limitsOf(t, w.PID); got != limits {
				t.Errorf("%s, worker %d has the memory %d for limits, want %d", when, w.PID, got, limits)
			}
		}
	}
	same("after a restart of the supervisor")
	unix.Kill(before[1], unix.SIGKILL)
	until(t, "the killed worker is replaced", func() bool {
		c := sv.Workers()
		return isReady(c[0]) && isReady(c[1]) && c[1].PID != before[1]
	})
	same("after a crash")
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	if got := sv.Workers()[0].PID; got == before[0] {
		t.Fatal("the upgrade replaced no worker")
	}
	same("after an upgrade")

	apply(t, sv, update(2, "cache: { memory: 96MiB }\n"+documentOn(int(sv.Sockets()[0].Bind.Port()))))
	same("after a change of the size")
	if err := sv.Upgrade(t.Context(), os.Args[0]); err != nil {
		t.Fatal(err)
	}
	if cacheOf(t, sv.Workers()[0].PID) == memory {
		t.Error("the new size has no effect after the next upgrade")
	}
	if limitsOf(t, sv.Workers()[0].PID) != limits {
		t.Error("a new size of the cache resets the limits")
	}
}

// diskOf returns the file that a worker has open as the first disk of the cache.
func diskOf(pid int) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, control.FDDisks))
	return name
}

func TestWorkersGetTheDisksOfTheCacheAfterRestartsAndUpgrades(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	needRoot(t)
	dir := shortDir(t)
	file := filepath.Join(dir, "disk")
	document := "cache: { memory: 64MiB, disk: [ { file: /nowhere/disk, size: 256MiB }, { file: " + file +
		", size: 256MiB } ] }\n" + documentOn(porttest.Free(t))
	s := startSupervisor(t, dir, document)
	before := pids(s.report(t, bothReady).Workers)
	s.cmd.Process.Kill()
	s.cmd.Wait()

	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, document))
	unix.Kill(before[1], unix.SIGKILL)
	until(t, "the killed worker is replaced", func() bool {
		c := sv.Workers()
		return isReady(c[0]) && isReady(c[1]) && c[1].PID != before[1]
	})
	for _, w := range sv.Workers()[:2] {
		if got := diskOf(w.PID); got != file {
			t.Errorf("worker %d has the disk %q, want %q", w.PID, got, file)
		}
	}
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	if got := diskOf(sv.Workers()[0].PID); got != file {
		t.Errorf("after an upgrade, the worker has the disk %q, want %q", got, file)
	}
	if all := sv.PathProblems(); len(all) != 1 || !strings.Contains(all[0].Text, "/nowhere/disk: no such file or directory") {
		t.Errorf("the problems do not name the missing disk: %v", all)
	}
}

func TestADiskThatMissedPurgesBeginsEmpty(t *testing.T) {
	dir := t.TempDir()
	sv := &Supervisor{options: Options{DataDir: dir}}
	f, err := os.Create(filepath.Join(dir, "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	disk := []proxy.CacheDisk{{File: f}}
	for i, run := range []struct {
		disks []proxy.CacheDisk
		kept  bool
	}{{disk, false}, {disk, true}, {nil, true}, {disk, false}, {disk, true}} {
		if _, err := f.WriteAt([]byte("data"), 0); err != nil {
			t.Fatal(err)
		}
		if _, err := sv.emptyUnusedDisks(run.disks); err != nil {
			t.Fatal(err)
		}
		var got [4]byte
		if _, err := f.ReadAt(got[:], 0); err != nil || (string(got[:]) == "data") != run.kept {
			t.Errorf("start %d: the disk has %q, %v", i, got, err)
		}
	}
}

func TestADiskThatCannotBeEmptiedLeavesTheOthersInUse(t *testing.T) {
	dir := t.TempDir()
	var disks []proxy.CacheDisk
	for _, name := range []string{"broken", "good"} {
		f, err := os.Create(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		disks = append(disks, proxy.CacheDisk{File: f})
	}
	disks[0].File.Close()
	usable, err := (&Supervisor{options: Options{DataDir: dir}}).emptyUnusedDisks(disks)
	if len(usable) != 1 || usable[0] != disks[1] || err == nil {
		t.Errorf("usable disks %v, error %v", usable, err)
	}
}

func TestADiskThatWasOutOfUseDuringTheLastPurgeBeginsEmpty(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir := shortDir(t)
	sv := openSupervisor(t, dir)
	sv.options.DataDir = dir
	apply(t, sv, update(1, documentOn(porttest.Free(t))))
	f, err := os.Create(filepath.Join(dir, "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for i, run := range []struct {
		purges []string
		kept   bool
	}{{nil, false}, {[]string{"recorded"}, true}, {[]string{"unrecorded"}, false}, {nil, true},
		{[]string{"unrecorded", "recorded"}, true}} {
		if _, err := f.WriteAt([]byte("data"), 0); err != nil {
			t.Fatal(err)
		}
		for _, tag := range run.purges {
			if err := sv.PurgeCache(t.Context(), api.CachePurge{Tag: tag}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := sv.emptyUnusedDisks([]proxy.CacheDisk{{File: f}}); err != nil {
			t.Fatal(err)
		}
		var got [4]byte
		if _, err := f.ReadAt(got[:], 0); err != nil || (string(got[:]) == "data") != run.kept {
			t.Errorf("start %d: the disk has %q, %v", i, got, err)
		}
	}
}

func TestTheFirstWorkersPurgeBeforeTheyGetSlots(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, calls := openSupervisor(t, shortDir(t)), 0
	port := porttest.Free(t)
	for generation := range uint64(2) {
		u := update(generation+1, documentOn(port))
		u.BeforeAccept = func() {
			calls++
			if err := sv.PurgeCache(t.Context(), api.CachePurge{All: true}); err != nil {
				t.Error(err)
			}
			if changes, _ := sv.slotChanges(); len(changes) > 0 {
				t.Errorf("%d workers can already accept connections", len(changes))
			}
		}
		apply(t, sv, u)
	}
	request(t, fmt.Sprintf("127.0.0.1:%d", port))
	if calls != 1 {
		t.Errorf("got %d calls, want one for the first workers", calls)
	}
}
