package supervisor

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/state"
)

// versionedState is the state that all workers must receive. The version shows which workers are behind, so that, for
// example, a backend drain is confirmed only once every worker has applied it. Supervisor.mu guards all fields.
type versionedState struct {
	value    state.State
	version  uint64        // 0 until the first state is set
	progress chan struct{} // closed and replaced when a worker receives a state or exits
}

func (v *versionedState) set(s state.State) {
	v.value = s
	v.version++
}

// noteProgress wakes AwaitState to check again.
func (v *versionedState) noteProgress() {
	close(v.progress)
	v.progress = make(chan struct{})
}

// SetState sends health and operator overrides to all current and future workers. SetState does not wait for the
// workers to receive the state; AwaitState does.
func (sv *Supervisor) SetState(s state.State) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if !bytes.Equal(sv.state.value.QUICSecret, s.QUICSecret) {
		wake(sv.reassign)
	}
	sv.state.set(s)
	for _, w := range sv.allWorkers() {
		wake(w.stateChanged)
	}
}

// AwaitState waits until every worker that may serve requests has the state from the last SetState, or a later state.
// If ctx ends first, AwaitState returns the workers that are behind, such as "worker 1.0 (pid 4711)". A worker that
// exits no longer counts, and its replacement receives the state before accepting connections.
func (sv *Supervisor) AwaitState(ctx context.Context) (lacking []string) {
	sv.mu.Lock()
	version := sv.state.version
	sv.mu.Unlock()
	for {
		sv.mu.Lock()
		progress := sv.state.progress
		lacking = sv.lackingState(version)
		sv.mu.Unlock()
		if len(lacking) == 0 {
			return nil
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return lacking
		case <-sv.ctx.Done():
			return lacking
		}
	}
}

// lackingState returns the workers whose state is older than version. The caller holds mu.
func (sv *Supervisor) lackingState(version uint64) (names []string) {
	for _, w := range sv.allWorkers() {
		if w.phase != starting && w.stateVersion < version && !w.gone() {
			names = append(names, fmt.Sprintf("worker %s (pid %d)", w.name(), w.pid))
		}
	}
	return names
}

// runState sends every new state to one worker. A single goroutine sends all of that worker's states, so that an
// earlier state never replaces a later one. After a failure, the next ping reply starts another attempt.
func (sv *Supervisor) runState(w *worker) {
	for {
		select {
		case <-w.stateChanged:
		case <-w.exited:
			return
		case <-sv.ctx.Done():
			return
		}
		if !sv.isUnresponsive(w) {
			_ = sv.sendState(sv.ctx, w)
		}
	}
}

// sendState sends the current state to a worker that lacks it.
func (sv *Supervisor) sendState(ctx context.Context, w *worker) error {
	sv.mu.Lock()
	state, version, has := sv.state.value, sv.state.version, w.stateVersion
	if w.phase != draining {
		// Writers lists the backends that may serve each pool with `balance: first`. Only a draining worker needs this
		// list, because its configuration may be out of date. Leave it out for other workers, whose configuration it
		// might contradict.
		state.Writers = nil
	}
	sv.mu.Unlock()
	if has == version {
		return nil
	}
	if _, err := w.conn.Quick(ctx, control.OpState, state, nil, nil); err != nil {
		return err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	w.stateVersion = version
	sv.state.noteProgress()
	return nil
}

// acceptTimeout bounds how long OpenListener waits for the workers to receive the state.
const acceptTimeout = time.Second

// acceptAgain tells the workers that a listener is no longer drained. It waits up to acceptTimeout for all of them to
// receive this change.
func (sv *Supervisor) acceptAgain(ctx context.Context, name string) {
	sv.mu.Lock()
	s := sv.state.value
	_, drains := s.Listeners[name]
	sv.mu.Unlock()
	if !drains {
		return
	}
	s.Listeners = maps.Clone(s.Listeners)
	delete(s.Listeners, name)
	sv.SetState(s)
	ctx, cancel := context.WithTimeout(ctx, acceptTimeout)
	defer cancel()
	sv.AwaitState(ctx)
}
