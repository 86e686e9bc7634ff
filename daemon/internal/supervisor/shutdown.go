package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// Shutdown drains all workers until ctx ends or the configured drain timeout passes. Shutdown then kills any remaining
// workers, and closes all sockets. If ctx has already ended, Shutdown does not even wait for a change in progress.
func (sv *Supervisor) Shutdown(ctx context.Context) error {
	// Wait as long as new workers may take. A change that takes longer is probably writing to a disk that hangs.
	patience, cancel := context.WithTimeout(ctx, sv.options.ReadyTimeout+sv.launchSettings().StartTime+sv.BuildTime())
	defer cancel()
	err := sv.beginChange(patience)
	if errors.Is(err, ErrClosed) {
		return err
	}
	if err == nil {
		defer sv.endChange()
	}
	sv.mu.Lock()
	sv.closed = true
	if sv.current != nil {
		sv.markDraining(sv.current)
	}
	leaving := slices.Clone(sv.draining)
	sv.mu.Unlock()

	timeout := sv.drainTimeout()
	if end, ok := ctx.Deadline(); ok {
		timeout = max(0, min(timeout, time.Until(end)*7/8)) // leave the workers 1/8 of the time to write their logs and exit
	}
	// The workers accept the queued connections and close their duplicates of the sockets. The supervisor then holds
	// the last descriptors, so closing those makes the kernel reject new connections.
	sv.drain(leaving, timeout, 0)
	sv.releaseSockets()
	sv.await(ctx, leaving, timeout+sv.exitTime())
	released := make(chan struct{})
	go func() {
		defer close(released)
		for _, w := range leaving {
			<-w.handled
		}
		sv.releaseAll()
		_ = os.Remove(sv.totalsPath())
	}()
	select {
	case <-released:
		return nil
	case <-time.After(killTimeout):
		return fmt.Errorf("the workers were killed, but have not ended within %v; check the disks that they use", killTimeout)
	}
}

// killTimeout limits the wait for killed workers. SIGKILL ends even a suspended process, but not one that waits for a disk.
const killTimeout = 10 * time.Second

// await waits for the workers to exit. After the timeout, it kills them.
func (sv *Supervisor) await(ctx context.Context, workers []*worker, timeout time.Duration) {
	over := time.After(timeout)
	for _, w := range workers {
		select {
		case <-w.handled:
			continue
		case <-over:
		case <-ctx.Done():
		}
		for _, w := range workers {
			w.signal(unix.SIGKILL)
		}
		return
	}
}

// releaseSockets closes the supervisor's descriptors of the listening sockets. The workers can still accept on theirs.
func (sv *Supervisor) releaseSockets() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, g := range sv.groups {
		g.Release()
	}
	sv.groups = nil
}

// Close disconnects from the workers, which continue to serve. Close first waits for any change in progress, because an
// interrupted change would reach only some workers. After Shutdown, Close has no effect.
func (sv *Supervisor) Close() error {
	sv.mu.Lock()
	over := sv.closed
	sv.closed = true // prevents further changes
	sv.mu.Unlock()
	if over {
		return nil
	}
	sv.changing <- struct{}{}
	defer sv.endChange()
	sv.announceDetach() // from now on, a worker keeps its final counters for the next supervisor
	sv.Stats()          // collect the counters now, in case a worker crashes before it is adopted
	sv.saveStats()
	sv.releaseAll()
	sv.releaseSockets()
	return nil
}

// detachTimeout limits how long a slow worker can delay the next supervisor.
const detachTimeout = time.Second

// announceDetach tells the workers that their control connections are about to close, so that the workers do not log
// the disconnection as a fault. A worker that misses the request only logs a warning.
func (sv *Supervisor) announceDetach() {
	ctx, cancel := context.WithTimeout(sv.ctx, detachTimeout)
	defer cancel()
	_ = each(sv.connected(), func(w *worker) error {
		if !sv.isUnresponsive(w) {
			_, _ = w.conn.Call(ctx, control.OpDetach, nil, nil, nil)
		}
		return nil
	})
}

// releaseAll releases the supervisor's own resources: its goroutines, the control connections and the lock.
func (sv *Supervisor) releaseAll() {
	sv.mu.Lock()
	sv.cancel()
	sv.mu.Unlock()
	sv.work.Wait()
	for _, b := range sv.datagrams {
		if b.steering != nil {
			b.steering.Close()
		}
	}
	sv.datagrams = nil
	sv.lock.Close()
}
