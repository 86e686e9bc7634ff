package daemon

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/handler"
	"github.com/cirque-lb/lb/internal/admin"
)

// Capturer returns the datapath as a Capturer; nil: there is no datapath.
func (d *daemon) capturer() handler.Capturer {
	if d.datapath == nil {
		return nil
	}
	return d.datapath.Datapath
}

// requestExit drains the node and ends lbd, like SIGTERM.
func (d *daemon) requestExit() {
	select {
	case d.signals <- unix.SIGTERM:
	default: // the queue of signals is full
	}
}

// drainAndStop drains and ends the workers. A second signal ends the drain. stopNode is
// called before the sockets close, so that the node steers no packets to them.
func (d *daemon) drainAndStop(stopNode func()) error {
	_ = notify("STOPPING=1")
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	d.work.Go(func() {
		for {
			select {
			case s := <-d.signals:
				if s == unix.SIGTERM || s == unix.SIGINT {
					cancel()
				}
			case <-ctx.Done():
				return
			}
		}
	})
	d.speaker.Withdraw(ctx)
	d.drainConnections(ctx)
	stopNode()
	var errs []error
	if d.datapath != nil {
		errs = append(errs, d.datapath.release())
	}
	return errors.Join(append(errs, d.supervisor.Shutdown(ctx))...)
}

// leaveTimeout bounds the announcement to peers that this node leaves.
const leaveTimeout = 2 * time.Second

// drainConnections moves new connections to other nodes before the listeners close, and
// waits until the open ones end. A standalone node only marks the workers as draining,
// because no other node can accept its connections.
func (d *daemon) drainConnections(ctx context.Context) {
	select {
	case <-d.node.Serving():
	default:
		d.giveUpVote(ctx)
		return // nothing was served yet
	}
	if d.cluster == nil {
		bounded, cancel := context.WithCancel(ctx)
		cancel()
		_ = d.node.Leave(bounded)
		return
	}
	if err := d.node.Leave(ctx); err != nil {
		d.log.Warn("leave", "err", err)
	}
	d.giveUpVote(ctx)
	bounded, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if err := d.cluster.Leave(bounded); err != nil {
		d.log.Warn("announce that the node leaves", "err", err)
	}
}

// close releases everything. Workers that were not shut down keep serving.
func (d *daemon) close() {
	if d.supervisor != nil {
		_ = d.supervisor.Close() // first, because a change in progress may need the rest
	}
	if d.discovery != nil {
		d.discovery.Close()
	}
	if d.interfaces != nil {
		d.interfaces.Close()
	}
	if d.external != nil {
		d.external.Close()
	}
	if d.cluster != nil {
		_ = d.cluster.Close()
	}
	if d.datapath != nil {
		_ = d.datapath.Close()
	}
	for _, l := range []net.Listener{d.socket, d.readOnly, d.deploy, d.http} {
		if l != nil {
			_ = l.Close()
		}
	}
	if d.readOnly != nil {
		_ = os.Remove(d.config.Admin.ReadOnlySocket)
	}
	// A previous binary that returns uses the inherited listeners, and so does a second attempt. Clients find them by their paths.
	isInherited := d.handover.revocable() || d.handover != nil && d.triesAgain
	if d.deploy != nil && d.keptListeners.deploy == 0 && !isInherited {
		_ = os.Remove(admin.DeploySocket(d.config.Admin.Socket))
	}
	if d.socket != nil && d.keptListeners.admin == 0 && !d.workersStay && !isInherited {
		_ = os.Remove(d.config.Admin.Socket)
	}
	if d.audit != nil {
		_ = d.audit.Close()
	}
}
