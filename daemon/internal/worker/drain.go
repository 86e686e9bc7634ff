package worker

import (
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// minTimeoutToWait is the shortest drain that begins with a wait for a receiver. If none comes, a shorter drain would
// have too little time left to close its connections in order.
const minTimeoutToWait = 4 * peerTimeout

// drainOn executes OpDrain. A supervisor also sends OpDrain to each adopted worker that is already draining.
func (p *process) drainOn(r control.DrainRequest) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.markAttended()
	timeout := time.Duration(r.Milliseconds) * time.Millisecond
	// Normally the supervisor has just paired this worker. If the receiver died before that, wait for the next one.
	if server, ok := p.server.(handoverServer); ok && r.HasSuccessors() && timeout >= minTimeoutToWait && !p.draining {
		p.awaitReceiver(server)
	}
	p.beginDrain(timeout, time.Duration(r.Linger)*time.Millisecond)
	return nil
}

// terminate handles SIGTERM by draining, so that the process exits within drain.timeout. A supervisor may repeat the
// signal.
func (p *process) terminate() {
	timeout := p.drainTimeout()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.terminated = true
	p.markAttended()
	p.beginDrain(timeout, 0)
}

// beginDrain stops accepting connections, and lets open ones finish. A further call can only shorten the drain. The
// caller holds mu.
func (p *process) beginDrain(timeout, linger time.Duration) {
	now, left := time.Now(), max(timeout, linger)
	if p.draining && !now.Add(left).Before(p.drainDeadline) {
		return
	}
	p.drainDeadline = now.Add(left)
	p.server.Drain(now.Add(timeout), p.drainDeadline) // also accepts the connections that are already queued
	if p.draining {
		p.overdue.Reset(left + exitGrace)
		return
	}
	p.draining, p.drain, p.overdue = true, timeout, time.NewTimer(left+exitGrace)
	p.sockets.closeAll()
	go p.runDrain(p.overdue.C, timeout)
}

// runDrain ends the process when the drain is complete. If no supervisor is connected, as in the middle of an upgrade,
// runDrain waits up to byeTimeout for the next supervisor, so that the final counters are not lost.
func (p *process) runDrain(overdue <-chan time.Time, timeout time.Duration) {
	began := time.Now()
	select {
	case <-p.server.Done():
	case <-overdue:
	}
	p.server.Finish(began, timeout)
	p.flush()
	defer p.quit(0)
	for late := time.After(byeTimeout); ; {
		adopted := p.sendBye()
		if adopted == nil {
			return
		}
		select {
		case <-adopted:
		case <-late:
			return
		}
	}
}

// sendBye tries to send the final counters to the supervisor. If the worker has to wait for a new supervisor first,
// sendBye returns a channel that is closed when the worker is adopted. Otherwise it returns nil.
func (p *process) sendBye() <-chan struct{} {
	// Hold p.executing, so that no reply to OpDetach goes out while the counters are being sent. The supervisor saves
	// its totals when it gets that reply, so the counters must arrive first.
	p.executing.Lock()
	defer p.executing.Unlock()
	p.mu.Lock()
	c, adopted := p.supervisor, p.unattended
	p.mu.Unlock()
	if adopted != nil || c == nil {
		return adopted
	}
	if err := c.Send(control.Message{Op: control.OpBye}, p.server.Stats(), nil); err == nil || c.Failure() == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.markUnattended() // the supervisor has gone, but serve has not yet seen the connection close
	return p.unattended
}

// markUnattended records that a serving worker has lost its supervisor. The caller holds mu.
func (p *process) markUnattended() {
	if p.unattended == nil && p.active && !p.terminated {
		p.unattended = make(chan struct{})
	}
}

// markAttended records that a supervisor has adopted the worker. The caller holds mu.
func (p *process) markAttended() {
	if p.unattended != nil {
		close(p.unattended)
		p.unattended = nil
	}
}
