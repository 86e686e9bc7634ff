package supervisor

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/stats"
)

// Limits for unresponsive workers. If a worker does not respond for a second, others accept
// in its place. If it does not recover, it is killed and replaced. If only one thread
// hangs, the worker drains first.
const (
	pingInterval     = 500 * time.Millisecond
	idleInterval     = 2 * time.Second // between the pings of a worker without traffic
	pingTimeout      = time.Second
	threadTimeout    = 1500 * time.Millisecond // beyond the planned end of a sleep
	stuckTimeout     = 30 * time.Second
	statsInterval    = 2 * time.Second
	idlePullInterval = time.Minute // for a worker without connections and without an event since the last pull
)

// Delays of restarts. The first restart of a position has none, and each further one waits
// longer, until a worker has run for stableUptime.
const (
	firstDelay   = 100 * time.Millisecond
	maxDelay     = 10 * time.Second
	stableUptime = 10 * time.Second // uptime that resets the delay
	exitTimeout  = time.Second      // from the end of a control connection to that of its process
)

// runWatch waits for the end of one process.
func (sv *Supervisor) runWatch(w *worker) {
	w.exitStatus = w.wait()
	if w.startLog != nil {
		w.startOutput = startOutput(w.startLog)
	}
	defer close(w.handled)
	close(w.exited)
	sv.mu.Lock()
	sv.state.noteProgress()
	sv.mu.Unlock()
	wake(sv.reassign)
	if sv.ctx.Err() == nil {
		sv.handleExit(w)
	}
}

// handleExit removes an ended process from all state, and restarts its position if
// necessary.
func (sv *Supervisor) handleExit(w *worker) {
	sv.awaitFinalStats(w)
	sv.mu.Lock()
	retireInto(&sv.counters.retired, w.stats)
	overdue := w.isOverdue()
	if report, drains := w.drainReport(); drains {
		sv.counters.retireDrain(report)
	}
	sv.draining = slices.DeleteFunc(sv.draining, func(o *worker) bool { return o == w })
	var vacant *position
	if s := w.set.positions[w.index]; s.worker == w {
		s.worker = nil
		s.detail = "the process exited: " + w.exitStatus
		vacant = s
	}
	wanted := vacant != nil && sv.current == w.set && !sv.closed
	served := w.phase != starting // otherwise the code that started it reports the failure
	sv.mu.Unlock()

	if w.startLog != nil {
		w.startLog.Close()
	}
	how := w.exitStatus
	if served && (wanted || w.crashOutput() != "") {
		how = sv.writeCrashReport(w)
	}
	sv.mu.Lock()
	w.closeFlight()
	sv.mu.Unlock()
	if w.pidfd != nil {
		w.pidfd.Close()
	}
	removeSocket(w.socket)
	sv.saveStats()
	wake(sv.changed)
	if overdue {
		sv.event("worker.drain-overdue", w, "the remaining connections were closed")
	}
	sv.event("worker.exit", w, how)
	if !wanted {
		return
	}
	if served {
		sv.mu.Lock()
		vacant.detail = "the process exited: " + how
		sv.mu.Unlock()
		sv.options.Log.Error("a worker exited", "worker", w.name(), "pid", w.pid, "how", how)
		sv.run(func() { sv.repeatHandover() })
	}
	sv.ensureRestart(w.set, w.index, time.Since(w.started))
}

// awaitFinalStats waits until the connection's reader has received the last messages of a
// worker.
func (sv *Supervisor) awaitFinalStats(w *worker) {
	sv.mu.Lock()
	c := w.conn
	sv.mu.Unlock()
	if c == nil {
		return
	}
	c.Shutdown() // bounds the wait even if the worker has passed its socket to another process
	select {
	case <-c.Ended:
	case <-sv.ctx.Done():
	}
}

// receiveFinalStats receives the counters that a worker sends before it exits.
func (sv *Supervisor) receiveFinalStats(w *worker, msg control.Message) {
	var s stats.Stats
	if msg.Op != control.OpBye || msg.Into(&s) != nil {
		return
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.setStats(w, s)
	w.finalStats = true
}

// ensureRestart starts a restart of a position, unless one is running. It may be called
// repeatedly.
func (sv *Supervisor) ensureRestart(set *workerSet, index int, lived time.Duration) {
	sv.mu.Lock()
	s := set.positions[index]
	if lived > stableUptime {
		s.delay = 0
	}
	already := s.restarting
	s.restarting = true
	sv.mu.Unlock()
	if !already {
		sv.run(func() { sv.runRestart(set, index) })
	}
}

// runRestart starts a worker for a position, with increasing delays while that fails. It
// ends when the position is taken or its set is replaced. It checks once more before it
// ends, because the new worker may exit at any time.
func (sv *Supervisor) runRestart(set *workerSet, index int) {
	sv.mu.Lock()
	s := set.positions[index]
	sv.mu.Unlock()
	for {
		sv.mu.Lock()
		delay := s.delay
		s.delay = min(max(2*s.delay, firstDelay), maxDelay)
		sv.mu.Unlock()
		select {
		case <-time.After(delay):
		case <-sv.ctx.Done():
			return
		}
		err := sv.restart(set, index)
		sv.mu.Lock()
		if err != nil {
			s.detail = api.Public(err)
		}
		empty := s.vacant() && sv.current == set && !sv.closed
		s.restarting = empty
		sv.mu.Unlock()
		if err != nil {
			sv.options.Log.Error("a worker did not start", "set", set.number, "index", index, "err", err)
			wake(sv.changed)
		}
		if !empty {
			return // the end of the new worker starts another restart
		}
	}
}

// restart makes one attempt, if the position is still vacant.
func (sv *Supervisor) restart(set *workerSet, index int) error {
	if sv.beginChange(sv.ctx) != nil {
		return nil // the supervisor ends
	}
	defer sv.endChange()
	sv.mu.Lock()
	s := set.positions[index]
	wanted := sv.current == set && s.vacant()
	groups, u := slices.Clone(sv.groups), sv.update
	sv.mu.Unlock()
	if !wanted || u == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(sv.ctx, sv.readyTimeout(u))
	defer cancel()
	w, err := sv.launch(ctx, set, index)
	if err != nil {
		return err
	}
	if err := sv.configure(ctx, w, groups, u); err != nil {
		err = w.failedStart(err)
		w.signal(unix.SIGKILL)
		return err
	}
	sv.mu.Lock()
	s.restarts++
	sv.mu.Unlock()
	sv.register(sv.ctx, w, u.Generation)
	wake(sv.reassign)
	sv.repeatHandover()
	return nil
}

// watch pings a worker and sends it every new state, until it has ended.
func (sv *Supervisor) watch(w *worker) {
	sv.run(func() { sv.runPing(w) })
	sv.run(func() { sv.runState(w) })
}

// runPing pings a worker until it has ended.
func (sv *Supervisor) runPing(w *worker) {
	var last, next time.Time // of the pulls
	for interval := pingInterval; ; {
		select {
		case <-pace.After(interval):
		case <-w.exited:
			return
		case <-sv.ctx.Done():
			return
		}
		idle := sv.ping(w)
		if interval = pingInterval; idle > 0 {
			interval = idleInterval
		}
		if begin := time.Now(); begin.After(next) && (begin.Sub(last) > min(idle, idlePullInterval) || sv.hasConnections(w)) {
			sv.pull(w)
			last, next = begin, begin.Add(pullPause(time.Since(begin), sv.isHandingOver(w)))
			sv.boundLingering()
			sv.pairIfAlone(w)
		}
	}
}

// pullPause returns the time between two pulls of a worker's counters; took is the duration
// of the last pull. The counters of 10 000 backends have megabytes, so the pause grows with
// the duration: pulls take about 1 % of the time, or 10 % while the worker drains, because
// its counters then show the progress.
func pullPause(took time.Duration, drains bool) time.Duration {
	if drains {
		return min(10*took, statsInterval)
	}
	return min(max(100*took, statsInterval), saveInterval)
}

func (sv *Supervisor) hasConnections(w *worker) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return w.stats.Connections > 0
}

// isHandingOver reports whether a worker drains and does not only linger. Its counters are read more often, to
// show progress.
func (sv *Supervisor) isHandingOver(w *worker) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return w.phase == draining && !w.stats.Handover.OnlyLingers()
}

func (sv *Supervisor) isDrainingWorker(w *worker) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return w.phase == draining
}

// ping checks a worker, and returns for how long it has been idle; 0: it needs frequent pings. Handshakes that
// need a certificate on demand wait for a ping.
func (sv *Supervisor) ping(w *worker) (idle time.Duration) {
	ctx, cancel := context.WithTimeout(sv.ctx, pingTimeout)
	defer cancel()
	var p control.Pong
	sentAt := time.Now()
	_, err := w.conn.Call(ctx, control.OpPing, nil, nil, &p)
	if sv.ctx.Err() != nil || w.gone() {
		return 0
	}
	sv.noteLag(w, time.Since(sentAt), p.LoopAges)
	if err != nil {
		if w.conn.Failure() == nil || !w.exitsSoon() {
			sv.noteUnresponsive(w, err)
		}
		return 0
	}
	if len(p.Offenders)+len(p.Active) > 0 {
		select {
		case sv.banReports <- p.BanReport:
		default: // the worker reports them again after their next offence
		}
	}
	sv.mu.Lock()
	stuck, hangs := stuckThreads(p.LoopAges, w.stuck)
	for _, r := range p.Certificates {
		sv.certificates.Add(r.Domain, fairshare.Client{Network: r.Network}, maxCertificateRequests)
		wake(sv.requested)
	}
	onDemand := sv.update == nil || sv.update.Config == nil || sv.update.Config.ACME.OnDemand != nil
	if !onDemand && w.phase == ready && !slices.Contains(stuck, true) {
		idle = time.Duration(min(max(p.Idle, 0), idlePullInterval.Milliseconds())) * time.Millisecond
	}
	sv.mu.Unlock()
	sv.noteResponse(w, stuck)
	if hangs {
		sv.replace(w, "a thread does not respond")
	}
	return idle
}

// maxCertificateRequests bounds the domains that wait for a call of CertificateRequests.
const maxCertificateRequests = 1000

// CertificateRequested receives a token when CertificateRequests has new domains.
func (sv *Supervisor) CertificateRequested() <-chan struct{} { return sv.requested }

// CertificateRequests returns the domains without a certificate that clients of any worker have
// requested since the last call.
func (sv *Supervisor) CertificateRequests() (all []stats.CertificateRequest) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	seen := map[string]bool{}
	for e := sv.certificates.Pop(0); e != nil; e = sv.certificates.Pop(0) {
		if !seen[e.Value] {
			seen[e.Value] = true
			all = append(all, stats.CertificateRequest{Domain: e.Value, Network: e.Client().Network})
		}
	}
	return all
}

// exitsSoon reports whether a worker with a broken connection ends. A killed process closes
// its sockets before it ends. A process that continues is beyond the supervisor's control.
func (w *worker) exitsSoon() bool {
	select {
	case <-w.exited:
		return true
	case <-time.After(exitTimeout):
		return false
	}
}

// stuckThreads derives from the time since each event loop last ran, in ms, which ones are
// stuck, and whether one hangs permanently, so that only the end of the process closes its
// connections. A pause of the whole machine looks the same, but only once.
func stuckThreads(ages []int64, before []bool) (stuck []bool, hangs bool) {
	stuck = make([]bool, len(ages))
	for i, ms := range ages {
		age := time.Duration(ms) * time.Millisecond
		stuck[i] = age > threadTimeout
		hangs = hangs || age > stuckTimeout && i < len(before) && before[i]
	}
	return stuck, hangs
}

// noteResponse records a ping reply, and reassigns slots if the state of the threads
// changed.
func (sv *Supervisor) noteResponse(w *worker, stuck []bool) {
	sv.mu.Lock()
	was := w.unresponsive || slices.Contains(w.stuck, true)
	same := !w.unresponsive && equalStuck(w.stuck, stuck)
	w.lastReply, w.unresponsive, w.stuck = time.Now(), false, stuck
	if w.state != sv.state.version {
		wake(w.stateChanged)
	}
	sv.mu.Unlock()
	if same {
		return
	}
	switch {
	case !slices.Contains(stuck, true) && was:
		sv.event("worker.recover", w, "")
	case slices.Contains(stuck, true):
		sv.options.Log.Error("threads of a worker do not respond; other threads accept their connections", "worker", w.name(), "pid", w.pid)
		sv.event("worker.stuck", w, "a thread does not respond")
	}
	wake(sv.reassign)
}

// equalStuck treats a thread that is not listed as running.
func equalStuck(a, b []bool) bool {
	for i := range max(len(a), len(b)) {
		if (i < len(a) && a[i]) != (i < len(b) && b[i]) {
			return false
		}
	}
	return true
}

// noteUnresponsive records a failed ping. While the supervisor itself ends, a failure means
// nothing.
func (sv *Supervisor) noteUnresponsive(w *worker, err error) {
	if sv.ctx.Err() != nil {
		return
	}
	sv.mu.Lock()
	first := !w.unresponsive
	w.unresponsive = true
	since := time.Since(w.lastReply)
	leaving := w.phase == draining
	sv.mu.Unlock()
	if first && !leaving {
		sv.options.Log.Error("a worker does not respond; other workers accept its connections", "worker", w.name(), "pid", w.pid, "err", err)
		sv.event("worker.stuck", w, err.Error())
		wake(sv.reassign)
	}
	if w.conn.HasEnded() && !leaving {
		sv.replace(w, "lost the control connection")
		return
	}
	if leaving && (since > stuckTimeout || w.conn.HasEnded()) {
		sv.evict([]*worker{w}, sv.drainTimeout(), "it does not respond")
	}
	if since > stuckTimeout && !leaving {
		sv.options.Log.Error("killing a stuck worker", "worker", w.name(), "pid", w.pid, "silent", since)
		w.signal(unix.SIGKILL)
	}
}

// replace drains a worker that the supervisor can no longer control, and restarts its
// position. It uses signals, not the connection.
func (sv *Supervisor) replace(w *worker, why string) {
	sv.mu.Lock()
	if w.phase == draining {
		sv.mu.Unlock()
		sv.evict([]*worker{w}, sv.drainTimeout(), why)
		return
	}
	w.phase, w.assigned, w.detail = draining, nil, why
	vacant := w.set.positions[w.index].worker == w
	if vacant {
		w.set.positions[w.index].worker = nil
		sv.draining = append(sv.draining, w)
	}
	sv.mu.Unlock()
	sv.options.Log.Error("replacing a worker, which drains", "worker", w.name(), "pid", w.pid, "why", why)
	w.signal(unix.SIGTERM)
	wake(sv.reassign) // others accept on its slots meanwhile
	if vacant {
		sv.ensureRestart(w.set, w.index, time.Since(w.started))
		sv.limitDrain(w, sv.drainTimeout(), 0)
	}
}

func (sv *Supervisor) pull(w *worker) {
	var s stats.Stats
	if _, err := w.conn.Quick(sv.ctx, control.OpStats, nil, nil, &s); err != nil {
		return
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if !w.finalStats { // they can overtake an earlier reply
		sv.setStats(w, s)
	}
}
