package worker

import (
	"fmt"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/pace"
)

// A worker writes the time at which its event loops last ran into an eBPF array. The eBPF
// programs send that time to other nodes, even without a supervisor.

const (
	heartbeatEvery = 250 * time.Millisecond
	servingWithin  = time.Second // an event loop counts as running if it ran this recently
)

// heartbeat is shared memory that holds the last time at which an event loop ran, in monotonic ns. All workers write to
// this memory.
type heartbeat struct {
	memory []byte
	word   *uint64
}

// mapHeartbeat maps the heartbeat array. It starts runHeartbeat, or switches a running runHeartbeat to the new mapping.
func (p *process) mapHeartbeat(fds []int) error {
	if len(fds) != 1 {
		return fmt.Errorf("%d descriptors for a heartbeat page; expected 1", len(fds))
	}
	memory, err := unix.Mmap(fds[0], 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("map the heartbeat page: %w", err)
	}
	// The previous array stays mapped, because the writer may be using it. The stale mappings cost one page per
	// supervisor.
	if p.heartbeat.Swap(&heartbeat{memory, (*uint64)(unsafe.Pointer(&memory[0]))}) == nil {
		go p.runHeartbeat()
	}
	return nil
}

// runHeartbeat periodically writes the current time while any event loop is running, until the process exits.
func (p *process) runHeartbeat() {
	for {
		<-pace.After(heartbeatEvery)
		for _, last := range p.server.LastIterations() {
			if time.Since(last) < servingWithin {
				p.heartbeat.Load().write()
				break
			}
		}
	}
}

func (b *heartbeat) write() {
	var t unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) == nil {
		atomic.StoreUint64(b.word, uint64(t.Nano()))
	}
}
