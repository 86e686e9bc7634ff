package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type side string

const oldWorker, newWorker side = "old", "new"

// A step is an instant in the handover of the first batch. One worker reaches it by a sequence of system calls, which
// begins when the old worker is about to send descriptors to the new one.
type step struct {
	name  string
	in    side
	calls []func(c call, pair int) bool
}

var steps = []step{
	{"before the batch is sent", oldWorker, nil},
	{"after the batch is sent", oldWorker, sequence(hasSent)},
	{"after the batch is received", newWorker, sequence(hasReceived)},
	{"before the reply", newWorker, sequence(hasReceived, willSend)},
	{"after the reply", newWorker, sequence(hasReceived, hasSent)},
	{"after the reply is received", oldWorker, sequence(hasSent, hasReceived)},
	{"after the import", newWorker, sequence(hasReceived, hasSent, hasSentRecord)},
}

var afterRandomTime = step{name: "after the first batch", in: oldWorker}

func sequence(calls ...func(call, int) bool) []func(call, int) bool { return calls }

func willSend(c call, pair int) bool {
	return !c.returned && c.number == unix.SYS_SENDMSG && c.fd() == pair
}
func hasSent(c call, pair int) bool {
	return c.result > 0 && c.number == unix.SYS_SENDMSG && c.fd() == pair
}

func hasReceived(c call, pair int) bool {
	return c.result > 0 && c.number == unix.SYS_RECVMSG && c.fd() == pair
}

// hasSentRecord matches a write of a TLS record. In an upgrade, all clients of the new worker are imported.
func hasSentRecord(c call, _ int) bool {
	data := c.args[1]
	switch {
	case c.result <= 0:
		return false
	case c.number == unix.SYS_SENDMSG:
		data = c.word(c.word(data + uint64(unsafe.Offsetof(unix.Msghdr{}.Iov))))
	case c.number == unix.SYS_WRITEV:
		data = c.word(data)
	case c.number != unix.SYS_WRITE && c.number != unix.SYS_SENDTO:
		return false
	}
	return bytes.HasPrefix(binary.NativeEndian.AppendUint64(nil, c.word(data)), []byte{applicationData, 3, 3})
}

// inject traces the old worker, and causes the fault in the next handover. The channel reports the end of the fault.
func (t trial) inject(supervisor, old int) (<-chan error, error) {
	done := make(chan error, 1)
	var watch func(call) bool // nil before the first batch
	return done, trace(old, func(c call) bool {
		if watch != nil {
			return watch(c)
		}
		if c.returned || c.number != unix.SYS_SENDMSG || c.word(c.args[1]+uint64(unsafe.Offsetof(unix.Msghdr{}.Controllen))) == 0 {
			return true
		}
		fresh, fd := otherEnd(old, c.fd(), rig.Children(supervisor))
		if fresh == 0 {
			return true
		}
		victim := map[side]int{oldWorker: old, newWorker: fresh}[t.victim]
		switch {
		case t.delay > 0:
			time.AfterFunc(t.delay, func() { t.fault(victim, false, done) })
		case t.step.in == newWorker:
			if err := trace(fresh, t.watcher(fd, victim, done)); err != nil {
				done <- err
			}
		default:
			watch = t.watcher(c.fd(), victim, done)
			return watch(c)
		}
		return false
	})
}

// watcher returns a function for trace, which causes the fault at the last call of the step.
func (t trial) watcher(pair, victim int, done chan<- error) func(call) bool {
	calls := t.step.calls
	return func(c call) bool {
		if len(calls) > 0 && calls[0](c, pair) {
			calls = calls[1:]
		}
		if len(calls) == 0 {
			t.fault(victim, t.victim == t.step.in, done)
		}
		return len(calls) > 0
	}
}

// fault returns when the worker of the step may continue.
func (t trial) fault(victim int, held bool, done chan<- error) {
	if err := t.strike(victim, held); err != nil || held || t.stall == 0 {
		done <- err
		return
	}
	time.AfterFunc(t.stall, func() {
		syscall.Kill(victim, syscall.SIGCONT)
		done <- nil
	})
}

// otherEnd returns the candidate that has the peer of a Unix socket, and its descriptor; or 0.
func otherEnd(pid, fd int, candidates []int) (peer, peerFD int) {
	socket, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
	all, _ := netlink.UnixSocketDiagInfo()
	name := func(inode uint32) string { return fmt.Sprintf("socket:[%d]", inode) }
	i := slices.IndexFunc(all, func(s *netlink.UnixDiagInfoResp) bool { return s.Peer != nil && name(s.DiagMsg.INode) == socket })
	if i < 0 {
		return 0, 0
	}
	for _, peer := range candidates {
		for _, fd := range numbersIn(fmt.Sprintf("/proc/%d/fd", peer)) {
			if link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", peer, fd)); link == name(*all[i].Peer) {
				return peer, fd
			}
		}
	}
	return 0, 0
}

func numbersIn(dir string) (all []int) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		n, _ := strconv.Atoi(e.Name())
		all = append(all, n)
	}
	return all
}

// hasEnded reports whether all threads of a process have closed their descriptors.
func hasEnded(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	return !slices.ContainsFunc(threads, func(path string) bool {
		status, err := os.ReadFile(path)
		return err == nil && !bytes.Contains(status, []byte("State:\tZ"))
	})
}

// A call is a system call of a stopped thread.
type call struct {
	thread   int
	number   uint64
	args     [6]uint64
	returned bool
	result   int64
}

func (c call) fd() int { return int(c.args[0]) }

// word reads the memory of the process; 0 after an error.
func (c call) word(address uint64) uint64 {
	var b [8]byte
	unix.PtracePeekData(c.thread, uintptr(address), b[:])
	return binary.NativeEndian.Uint64(b[:])
}

// trace attaches to all threads of a process. In the background, it calls visit before and after each system call, until
// visit returns false or the process ends.
func trace(pid int, visit func(call) bool) error {
	attached := make(chan error)
	go func() {
		runtime.LockOSThread() // the end of this thread detaches the process
		err := seize(pid)
		attached <- err
		if err == nil {
			follow(visit)
		}
	}()
	return <-attached
}

func seize(pid int) error {
	const options = unix.PTRACE_O_TRACESYSGOOD | unix.PTRACE_O_TRACECLONE
	seized := map[int]bool{}
	for before := -1; before < len(seized); { // until no new thread has appeared
		before = len(seized)
		for _, thread := range numbersIn(fmt.Sprintf("/proc/%d/task", pid)) {
			if seized[thread] {
				continue
			}
			_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_SEIZE, uintptr(thread), 0, options, 0, 0)
			if errno != 0 && thread == pid { // another thread may have ended, or be traced since its creation
				return fmt.Errorf("trace worker %d: %w (run as root)", pid, errno)
			}
			seized[thread] = true
			unix.PtraceInterrupt(thread)
		}
	}
	return nil
}

func follow(visit func(call) bool) {
	entered := map[int]call{}
	for {
		var status unix.WaitStatus
		thread, err := unix.Wait4(-1, &status, unix.WALL|unix.WNOTHREAD, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return
		}
		signal := 0
		switch {
		case err != nil || !status.Stopped():
			continue
		case status.StopSignal() == unix.SIGTRAP|0x80:
			entered[thread] = readCall(thread, entered[thread])
			if !visit(entered[thread]) {
				return
			}
		case status>>16 == 0: // no event of ptrace, but a signal for the process
			signal = int(status.StopSignal())
		}
		unix.PtraceSyscall(thread, signal)
	}
}

// readCall returns the call at which a thread has stopped. A return has the arguments of its entry.
func readCall(thread int, entry call) call {
	var info struct { // struct ptrace_syscall_info
		op    uint8
		_     [23]byte
		value uint64 // the number or the result
		args  [6]uint64
	}
	unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(thread), unsafe.Sizeof(info), uintptr(unsafe.Pointer(&info)), 0, 0)
	if info.op == unix.PTRACE_SYSCALL_INFO_ENTRY {
		return call{thread: thread, number: info.value, args: info.args}
	}
	entry.thread, entry.returned, entry.result = thread, true, int64(info.value)
	return entry
}
