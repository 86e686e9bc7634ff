package engine

import (
	"time"

	"github.com/cirque-lb/lb"
)

// Dial is a TCP connection that waits for a backend or has one, see package tcpdial.
type Dial interface {
	Target() *Backend // nil between attempts
	Entry() *QueueEntry
	PermitHolder() PermitHolder
	Abort(lb.Reason)
	// Fence selects another backend, or aborts the connection if it is established.
	Fence(current *View, reason lb.Reason)
}

// closeDials ends the TCP connections and handed-over tunnels to backends that were just disabled.
func (t *Thread) closeDials(disabled map[lb.BackendID]bool) {
	if len(disabled) == 0 {
		return
	}
	for d := range t.Dials {
		if b := d.Target(); b != nil && disabled[b.ID()] {
			d.Abort(lb.Draining)
		}
	}
}

// ReserveDial reports whether the backend may have one more connection; EndReservation must then follow. If
// necessary, it closes an idle HTTP connection to the same backend.
func (b *Backend) ReserveDial(t *Thread) bool {
	e, limits := b.Endpoint, &b.Pool.Config.Connections
	hasRoom := b.HasRoom() && (limits.DefaultPerBackend || !e.atLimit(limits) || e.Idle.Load() > 0 && e.evict(t) && !e.atLimit(limits))
	if !hasRoom || !b.requests.Reserve(limits.Requests) {
		return false
	}
	if !b.connections.Reserve(limits.PerBackend) {
		b.requests.Done()
		return false
	}
	return true
}

// EndReservation follows ReserveDial, after the connection was counted or has failed.
func (b *Backend) EndReservation() { b.connections.Done(); b.requests.Done() }

// End reverts Load.Begin for a connection that was not opened.
func (b *Backend) End() { b.end() }

// IsDrained reports whether an operator or a fence keeps new connections away.
func (b *Backend) IsDrained() bool { return b.Load.drained.Load() }

// ObserveDial records the result of a connection attempt. Its duration is the only latency that is known.
func (b *Backend) ObserveDial(t *Thread, began time.Duration, failed bool) {
	now := t.Loop.Now()
	if failed {
		b.Endpoint.Reachability.ConnectFailed(now)
		b.Load.failed()
		began = min(began, now-failureLatency)
	} else {
		b.Endpoint.Reachability.Connected()
	}
	b.observeLatency(now, now-began)
	b.observeOutcome(t, failed)
}

// EndDial counts the end of a connection.
func (b *Backend) EndDial(t *Thread) {
	b.end()
	b.Endpoint.LongLived.Add(-1)
	b.Endpoint.connectionClosed(t)
}

// AdoptDial counts a connection that another process has handed over. It is in the load of b already, and the
// process that opened it has counted the request.
func (b *Backend) AdoptDial() {
	b.Endpoint.LongLived.Add(1)
	b.Endpoint.Open.Add(1)
	b.requests.Settle()
	b.connections.Settle()
}

// A connection that is handed over counts in the load of its backend in both processes while it is between them, so
// that a drained backend does not look empty.

// BeginTransit counts a connection that this process has sent or reserved.
func (b *Backend) BeginTransit() { b.Load.Active.Add(1) }

// EndTransit ends the count of a connection that this process will not serve.
func (b *Backend) EndTransit() { b.end() }
