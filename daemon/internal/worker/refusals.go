package worker

import (
	"context"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// refusalsEvery is the shortest time between two reports of refused connections.
const refusalsEvery = 50 * time.Millisecond

// refusalSource is a Server that connects to backends.
type refusalSource interface {
	AwaitRefusals(context.Context) []terms.BackendID
}

// runRefusals tells the supervisor about backends that refuse connections, until ctx ends. It does not wait for a ping,
// because a restarted backend may listen again long before that.
func (p *process) runRefusals(ctx context.Context, s refusalSource) {
	for {
		backends := s.AwaitRefusals(ctx)
		if backends == nil {
			return
		}
		p.mu.Lock()
		c := p.supervisor
		p.mu.Unlock()
		if c != nil {
			_ = c.Send(control.Message{Op: control.OpRefused}, backends, nil) // the reader of the connection handles an error
		}
		select {
		case <-time.After(refusalsEvery):
		case <-ctx.Done():
		}
	}
}

// setState passes a state to the server. The caller holds p.executing.
func (p *process) setState(s state.State) {
	p.state = s
	p.server.SetState(s)
}

// dropRechecks returns to service the backends that await a probe, if c was the last supervisor that could send one.
func (p *process) dropRechecks(c *control.Conn) {
	p.executing.Lock()
	defer p.executing.Unlock()
	if s := p.state; len(s.Rechecks) > 0 && p.isCurrent(c) {
		s.Rechecks = nil
		p.setState(s)
	}
}
