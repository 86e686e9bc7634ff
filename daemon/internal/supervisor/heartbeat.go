package supervisor

import (
	"context"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// SetHeartbeat takes the descriptor of an array in shared memory, and makes all current and future workers write their
// heartbeats there. The descriptor must stay open.
func (sv *Supervisor) SetHeartbeat(array int) {
	sv.mu.Lock()
	sv.heartbeatFD = array
	sv.mu.Unlock()
	_ = each(sv.connected(), func(w *worker) error { sv.sendHeartbeatArray(sv.ctx, w, w.conn); return nil })
}

// sendHeartbeatArray sends the array's descriptor to a worker. A failure is not retried.
func (sv *Supervisor) sendHeartbeatArray(ctx context.Context, w *worker, c *control.Conn) {
	sv.mu.Lock()
	array := sv.heartbeatFD
	sv.mu.Unlock()
	if array <= 0 {
		return
	}
	if _, err := c.Quick(ctx, control.OpHeartbeat, nil, []int{array}, nil); err != nil {
		sv.options.Log.Debug("a worker runs without a heartbeat page", "worker", w.socket, "err", err)
	}
}
