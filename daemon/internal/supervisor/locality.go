package supervisor

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/listen"
)

// hostLifetime is how often steering rereads the host's receive queues, to follow changes such as ethtool -L.
const hostLifetime = 10 * time.Second

// hostCache caches the host's topology, to avoid walking sysfs for each slot assignment.
type hostCache struct {
	listen.Host
	readAt time.Time
}

func (c *hostCache) refresh(read func() listen.Host) {
	// The periodic refresh uses pace.After(hostLifetime), which may fire after only an eighth of that time. The cache
	// must have expired by then, or the refresh would be skipped.
	if time.Since(c.readAt) > hostLifetime/8 {
		c.Host, c.readAt = read(), time.Now()
	}
}

// interfaces returns the network interfaces whose receive queues select the slots. Only runAssign calls it.
func (sv *Supervisor) interfaces() []listen.Interface {
	if sv.followsHost() {
		sv.host.refresh(sv.options.Host)
	} else {
		sv.host = hostCache{}
	}
	return sv.host.Interfaces
}

func (sv *Supervisor) followsHost() bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return sv.locality
}

// cpusOf returns the CPUs for a new worker, or nil if the worker should inherit the supervisor's CPUs.
func (sv *Supervisor) cpusOf(set *workerSet, index int) []int {
	if !sv.followsHost() {
		return nil
	}
	return sv.options.Host().CPUs(index, set.processes)
}

// bindThread restricts the calling thread to the given CPUs. A process that the thread starts inherits the restriction,
// and gets its memory from the NUMA nodes of those CPUs. If the kernel rejects the CPUs, nothing changes.
func bindThread(cpus []int) {
	var set unix.CPUSet
	for _, cpu := range cpus {
		set.Set(cpu)
	}
	if len(cpus) > 0 {
		_ = unix.SchedSetaffinity(0, &set)
	}
}
