package engine

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// A small site deploys by restarting its only backend. So when a pool that was serving loses its last backend, requests
// wait for a backend to come back. They wait only until the outage has lasted for connections.wait. A longer outage is
// not a restart, and clients are then better off with an immediate error.

// outage records when a pool lost its last backend.
type outage struct {
	// since is when the outage began, in Unix nanoseconds. Outside an outage, it is neverServed or isServing. All
	// workers of a node share the value, so that even a worker that has had no request knows that the pool was serving.
	since     *atomic.Uint64
	lastTry   atomic.Int64  // the loop time at which a request last found no backend
	lastProbe atomic.Int64  // the loop time of the last probe
	probes    atomic.Uint64 // counts the probes
}

const neverServed, isServing = 0, 1

// tryEvery is how often each process probes a pool for which requests wait. The waiters also stay for this long after
// any request has found no backend, so that they cannot keep a loop busy.
const tryEvery = 100 * time.Millisecond

// begin records that the pool has no backend, and returns how much longer requests may wait. The wait is measured from
// the start of the outage. For example, if longest is 5 s and the outage began 2 s ago, begin returns 3 s.
func (o *outage) begin(now time.Time, longest time.Duration) time.Duration {
	o.since.CompareAndSwap(isServing, uint64(now.UnixNano()))
	switch since := o.since.Load(); since {
	case neverServed:
		return 0
	case isServing:
		return longest
	default:
		return longest - time.Duration(now.UnixNano()-int64(since)).Abs()
	}
}

func (o *outage) end() {
	if o.since.Load() != isServing {
		o.since.Store(isServing)
	}
}

func (o *outage) noteTry(now time.Duration) { o.lastTry.Store(int64(now)) }

func (o *outage) isTryDue(now time.Duration) bool {
	return now-time.Duration(o.lastTry.Load()) >= tryEvery
}

// noteOutages begins and ends outages when health checks or discovery change a pool. Requests cannot be relied on to
// notice an outage, because a quiet pool may get no request during the outage.
func (v *View) noteOutages(old *View) {
	for _, p := range v.Pools {
		if old == nil || old.ByName[p.Name] == nil {
			continue
		}
		had, has := old.Candidates(old.ByName[p.Name]) > 0, v.Candidates(p) > 0
		if had && !has {
			p.outage.begin(v.createdAt, 0)
		} else if has && !had && p.outage.since.Load() != neverServed {
			p.outage.end()
		}
	}
}

// endsOutage reports whether the requests that wait for p should stop waiting and try again. There are two cases:
//   - A backend of p, or of one of its fallbacks, is reachable.
//   - Waiting has become pointless, because the operator has removed p, or drained or disabled all its backends.
//
// p may belong to an earlier configuration.
func (v *View) endsOutage(p *Pool) bool {
	p = v.replacement(p)
	if p == nil || v.PoolViews[p.Index].isWithheld {
		return true
	}
	for p != nil && !v.isReachable(p) {
		p = v.ByName[p.Config.Fallback]
	}
	return p != nil
}

func (v *View) isReachable(p *Pool) bool {
	c, isReachable := &v.PoolViews[p.Index], func(b *Backend) bool { return !b.isAvoided() }
	return slices.ContainsFunc(c.Backends, isReachable) || slices.ContainsFunc(c.spare, isReachable)
}

// foundNoListener reports whether the attempt has failed with e because no backend of the pool accepts connections. A
// timeout does not count, because a backend that hangs also causes timeouts.
func (x *Exchange) foundNoListener(e *l7.Error) bool {
	if e.Failure != l7.FailedConnect || e.Source != l7.FromUpstream || e.Reason != lb.ConnectFailed || !x.pickedByBalancer {
		return false
	}
	v, p := x.nextBackends()
	return x.Route.retry.connect && x.Session.Response == nil && x.canReplayBody() && !v.isReachable(p)
}

// hasLostPool reports whether a reload has removed p while the request waited for its backends to return, and the request
// could not follow its route. Those backends had stopped, so whatever now listens at their addresses must not get the request.
func (x *Exchange) hasLostPool(p *Pool) bool {
	return x.admission.forRestart && x.Thread.Engine.View.Load().replacement(p) == nil
}

// surviveOutage sends a request whose pool has no backend to the fallback, or lets it wait. It returns false if the request
// must fail instead.
func (x *Exchange) surviveOutage() bool {
	x.UpdatePool()
	v, p := x.knownPools().lastKnown(x.Pool())
	t := x.Thread
	x.admission.returnPermit(x.Thread.Loop)
	left := x.outageLeft(p)
	if next := v.ByName[p.Config.Fallback]; next != nil && v.Candidates(v.serving(next)) > 0 {
		t.Tally.Event("lbd_pool_fallbacks_total", "pool", p.Name, "reason", string(lb.NoHealthyBackend))
		x.history.tried = x.history.tried[:0]
		x.Session.Attempt--
		x.fallBackTo(next)
		x.attempt()
		return true
	}
	if first := x.history.fellBackFrom; first != nil {
		// Wait on the original pool, because any pool in its chain of fallbacks may be the one that recovers.
		p, left = first, max(left, x.outageLeft(first))
	}
	if left < loop.Tick || x.internal.mayFallBack() || x.kind == KindMirror {
		return false
	}
	p.outage.noteTry(t.Loop.Clock())
	if x.isMultiplexedWrite() {
		x.joinWriteQueue(p)
	}
	x.hold(p, left, forBackend)
	return true
}

// hold lets the request wait because of an outage of p. Afterwards it selects among all backends of p again.
func (x *Exchange) hold(p *Pool, longest time.Duration, cause waitCause) {
	if !x.admission.forRestart {
		x.Thread.Tally.Event(stats.MetricQueuedRequests, "pool", p.Name, "outcome", "outage")
	}
	x.history.tried, x.history.fellBackFrom = x.history.tried[:0], nil
	x.SetPool(p)
	if d, ok := x.Downstream.(interface{ WriteHeld() }); ok && x.isWrite() {
		d.WriteHeld()
	}
	x.awaitAdmission(p, longest, cause)
}

// outageLeft notes that p has no backend, and returns how much longer the request may wait for one.
func (x *Exchange) outageLeft(p *Pool) time.Duration {
	v := x.Thread.Engine.View.Load()
	if current := v.replacement(p); current == nil || v.PoolViews[current.Index].isWithheld {
		return 0
	}
	return min(p.outage.begin(x.Thread.Loop.Time(), p.Config.Connections.Wait), x.queueing.waitLeft(p))
}
