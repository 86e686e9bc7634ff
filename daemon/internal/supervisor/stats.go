package supervisor

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/renameio/v2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/stats"
)

// maxRetired bounds the series of ended workers.
const maxRetired = 20000

// saveInterval bounds the counts that are lost if supervisor and worker crash together.
const saveInterval = 10 * time.Second

// nodeCounters has the counts that outlive a worker, so that no counter of the node falls when one ends.
// Supervisor.mu guards it.
type nodeCounters struct {
	retired       stats.Stats         // sum of the ended workers
	drained       []stats.WorkerDrain // of the last workers that have exited, oldest first
	routes, hosts stats.Breakdown     // of all workers, including ended ones
}

// totals is the content of the file that preserves counters: those of ended workers, and
// the last ones of each running worker.
type totals struct {
	Retired stats.Stats         `json:"retired"`
	Live    map[int]stats.Stats `json:"live"` // by pid
	Drains  []stats.WorkerDrain `json:"drains,omitempty"`
	Routes  stats.Breakdown     `json:"routes,omitzero"`
	Hosts   stats.Breakdown     `json:"hosts,omitzero"`
}

// Stats returns the sum of the counters of all workers, including ended ones. Connections
// may move from draining workers to the others meanwhile. It reads the draining workers first,
// so that no connection is missing.
func (sv *Supervisor) Stats() stats.Stats {
	for _, some := range sv.drainingFirst() {
		_ = each(some, func(w *worker) error {
			if !sv.isUnresponsive(w) { // otherwise its last counters count
				sv.pull(w)
			}
			return nil
		})
	}
	stats := sv.LastStats()
	sv.noteFailingDisks(stats.Samples)
	return stats
}

// LastStats returns the sum of the counters that the workers have reported last. It sends them no request.
func (sv *Supervisor) LastStats() stats.Stats {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sum := newSum()
	if all := sv.allWorkers(); len(all) > 0 { // growing to 10 000 backends would cost more than adding them
		n := len(all[0].stats.Backends)
		sum.backends, sum.stats.Backends = make(map[lb.BackendID]int, n), slices.Grow(sum.stats.Backends, n)
	}
	sum.add(sv.counters.retired)
	for _, w := range sv.allWorkers() {
		sum.add(w.stats)
		sum.countWorker(w.stats)
	}
	sum.stats.Drains = sv.drainReports()
	for _, d := range sum.stats.Drains {
		if !d.Exited && d.Connections != nil {
			sum.add(stats.Stats{Samples: d.Connections.Samples()})
		}
	}
	sum.stats.Routes, sum.stats.Hosts = sv.counters.routes, sv.counters.hosts
	return sum.stats
}

// HasEjections reports whether LastStats has an ejected backend, without the cost of the sum.
func (sv *Supervisor) HasEjections() bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, w := range sv.allWorkers() {
		for i := range w.stats.Backends {
			if w.stats.Backends[i].Ejected != nil {
				return true
			}
		}
	}
	return false
}

// setStats stores the report of a worker; the caller holds mu.
func (sv *Supervisor) setStats(w *worker, s stats.Stats) {
	s.Routes, s.Hosts = addNew(&sv.counters.routes, w.stats.Routes, s.Routes), addNew(&sv.counters.hosts, w.stats.Hosts, s.Hosts)
	if h := w.stats.Handover; h != nil && (s.Handover == nil || hasLeft(*s.Handover) < hasLeft(*h)) {
		s.Handover = h // concurrent replies can overtake each other
	} else if h == nil && s.Handover != nil {
		wake(w.updated) // runFollow may have skipped a configuration
	}
	w.stats = s
}

// addNew adds the requests between two reports of a worker to those of the node, and returns the newer report. A sum of
// the reports would fall whenever a worker removes a series, and its names would have no bound.
func addNew(node *stats.Breakdown, last, report stats.Breakdown) stats.Breakdown {
	if report.Total <= last.Total { // concurrent replies can overtake each other
		return last
	}
	*node = node.Plus(report.Since(last), stats.MaxNodeSeries, time.Now())
	return report
}

// FailedRequests returns the last failed requests of all workers, newest first. Workers that do
// not respond are skipped.
func (sv *Supervisor) FailedRequests() []stats.FailedRequest {
	var mu sync.Mutex // guards all
	all := []stats.FailedRequest{}
	_ = each(sv.connected(), func(w *worker) error {
		var some []stats.FailedRequest
		if sv.isUnresponsive(w) {
			return nil
		}
		if _, err := w.conn.Quick(sv.ctx, control.OpFailures, nil, nil, &some); err != nil {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, some...)
		return nil
	})
	return stats.LastFailures(all, stats.MaxFailedRequests)
}

// Connections lists or closes the client connections of all workers. It begins with the draining ones, so that it misses no
// connection that they hand over meanwhile, unless that is in transit.
func (sv *Supervisor) Connections(q stats.ConnectionQuery) stats.Connections {
	var mu sync.Mutex // guards all
	all := stats.Connections{Limit: q.Limit, List: []stats.Connection{}}
	for _, workers := range sv.drainingFirst() {
		_ = each(workers, func(w *worker) error {
			var some stats.Connections
			if _, err := w.conn.Quick(sv.ctx, control.OpClients, q, nil, &some); err != nil && !w.gone() {
				some = stats.Connections{Unanswered: []string{w.name()}}
			}
			for i := range some.List {
				some.List[i].Node, some.List[i].Worker = "", w.name()
			}
			mu.Lock()
			defer mu.Unlock()
			all.Add(some)
			return nil
		})
	}
	return all
}

// drainingFirst returns the draining workers, and the others.
func (sv *Supervisor) drainingFirst() [][]*worker {
	var leaving, others []*worker
	for _, w := range sv.connected() {
		if sv.isDrainingWorker(w) {
			leaving = append(leaving, w)
		} else {
			others = append(others, w)
		}
	}
	return [][]*worker{leaving, others}
}

// Clients returns the heaviest clients of all workers. Workers that do not respond are skipped.
func (sv *Supervisor) Clients() stats.Clients {
	var mu sync.Mutex // guards all
	var all []stats.Clients
	_ = each(sv.connected(), func(w *worker) error {
		var some stats.Clients
		if sv.isUnresponsive(w) {
			return nil
		}
		if _, err := w.conn.Quick(sv.ctx, control.OpTopClients, nil, nil, &some); err != nil {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, some)
		return nil
	})
	return stats.SumClients(all...)
}

// Served reports whether any worker got, within the given time, a response from a backend
// that its health check expects (proxy.Proxy.Served). A worker that does not respond has none.
func (sv *Supervisor) Served(id lb.BackendID, within time.Duration) bool {
	var any atomic.Bool
	_ = each(sv.connected(), func(w *worker) error {
		var served bool
		if sv.isUnresponsive(w) {
			return nil
		}
		if _, err := w.conn.Quick(sv.ctx, control.OpServed, control.ServedRequest{Backend: id, Within: within}, nil, &served); err == nil && served {
			any.Store(true)
		}
		return nil
	})
	return any.Load()
}

// allWorkers returns all processes; the caller holds mu.
func (sv *Supervisor) allWorkers() []*worker {
	out := slices.Clone(sv.draining)
	if sv.current == nil {
		return out
	}
	for _, s := range sv.current.positions {
		if s.worker != nil {
			out = append(out, s.worker)
		}
	}
	return out
}

func (sv *Supervisor) totalsPath() string { return filepath.Join(sv.options.RunDir, "totals.json") }

// runSave saves the counters regularly.
func (sv *Supervisor) runSave() {
	for {
		select {
		case <-pace.After(saveInterval):
			sv.saveStats()
		case <-sv.ctx.Done():
			return
		}
	}
}

func (sv *Supervisor) saveStats() {
	sv.saving.Lock()
	defer sv.saving.Unlock()
	sv.mu.Lock()
	t := totals{Retired: sv.counters.retired, Live: map[int]stats.Stats{}, Drains: sv.drainReports(), Routes: sv.counters.routes, Hosts: sv.counters.hosts}
	for _, w := range sv.allWorkers() {
		t.Live[w.pid] = w.stats
	}
	sv.mu.Unlock()
	text, err := json.Marshal(t)
	if saved, _ := os.ReadFile(sv.totalsPath()); err == nil && !bytes.Equal(text, saved) {
		err = renameio.WriteFile(sv.totalsPath(), text, 0o600, renameio.WithTempDir(sv.options.RunDir))
	}
	if err != nil {
		sv.options.Log.Warn("save the counters of exited workers", "err", err)
	}
}

// restoreStats loads the counters of an earlier supervisor. Workers that have ended since
// then are retired, and the others report soon.
func (sv *Supervisor) restoreStats(all []foundWorker) {
	text, err := os.ReadFile(sv.totalsPath())
	if err != nil {
		return // the first start
	}
	var t totals
	if err := json.Unmarshal(text, &t); err != nil {
		sv.options.Log.Warn("the counters of exited workers are lost", "err", err)
		return
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.counters.retired, sv.counters.routes, sv.counters.hosts = t.Retired, t.Routes, t.Hosts
	for _, w := range all {
		received := w.worker.stats
		w.worker.stats = t.Live[w.worker.pid]
		if w.worker.finalStats { // its drain has ended during the adoption
			sv.setStats(w.worker, received)
		}
		delete(t.Live, w.worker.pid)
	}
	for _, gone := range t.Live {
		retireInto(&sv.counters.retired, gone)
	}
	for _, d := range t.Drains {
		switch {
		case d.Exited:
			sv.counters.drained = append(sv.counters.drained, d)
		case !slices.ContainsFunc(all, func(w foundWorker) bool { return w.worker.pid == d.PID }):
			sv.counters.retireDrain(d)
		}
	}
}
