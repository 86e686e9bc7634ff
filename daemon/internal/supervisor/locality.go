package supervisor

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/listen"
)

// hostLifetime is the interval at which the steering follows changes of the receive queues, such as by ethtool -L.
const hostLifetime = 10 * time.Second

// hostCache spares an assignment of slots the walk through sysfs.
type hostCache struct {
	listen.Host
	readAt time.Time
}

func (c *hostCache) refresh(read func() listen.Host) {
	if time.Since(c.readAt) > hostLifetime/8 { // the shortest wait of pace.After
		c.Host, c.readAt = read(), time.Now()
	}
}

// interfaces returns those whose receive queues select the slots. Only runAssign calls it.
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

// cpusOf returns the CPUs of a new worker; nil: those of the supervisor.
func (sv *Supervisor) cpusOf(set *workerSet, index int) []int {
	if !sv.followsHost() {
		return nil
	}
	return sv.options.Host().CPUs(index, set.processes)
}

// bindThread restricts the calling thread, and the processes that it starts, to the CPUs. The kernel then allocates
// their memory on the nodes of those. If it rejects the CPUs, the process runs on all.
func bindThread(cpus []int) {
	var set unix.CPUSet
	for _, cpu := range cpus {
		set.Set(cpu)
	}
	if len(cpus) > 0 {
		_ = unix.SchedSetaffinity(0, &set)
	}
}
