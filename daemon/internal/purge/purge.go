// Package purge removes outdated responses from the HTTP caches of all nodes. A single node that misses the
// command would serve the old content until it expires.
//
// Each node publishes the latest purges that its operators requested (purgeLog), and how far it has executed every log
// (purgeReport). It saves the logs that it has executed, and relays them if their author is gone (history). A node that
// was unreachable therefore finds the purges that it missed when it returns. If it missed more than a log holds, it
// clears its whole cache.
//
// A node calls New, CatchUp before its workers accept connections, and then Run. The admin API calls Purger.Purge.
package purge

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/stats"
)

var (
	logTopic    = gossip.Topic[purgeLog]{Spec: gossip.Purges}
	relayTopic  = gossip.Topic[[]purgeLog]{Spec: gossip.PurgesRelayed}
	reportTopic = gossip.Topic[purgeReport]{Spec: gossip.Purged}
)

const (
	purgesFile    = "purges.json" // file name in data_dir
	maxPurges     = 256
	maxPurgeBytes = 32 << 10
	purgeAgain    = 5 * time.Second // retry interval for a purge that the workers did not execute
	catchUpEvery  = 20 * time.Millisecond
)

// purgeLog holds the latest purges that were requested in one process, numbered consecutively. Each process starts a
// new log. Otherwise a node restored from an old disk image would reuse numbers.
type purgeLog struct {
	ID      string           `json:"id"`
	Time    int64            `json:"time,omitempty"` // time of the last purge, in Unix seconds
	Dropped uint64           `json:"dropped,omitempty"`
	Purges  []api.CachePurge `json:"purges"` // numbered from Dropped+1
}

// purgeMark is the number of a purge in a log.
type purgeMark struct {
	Log    string `json:"log"`
	Number uint64 `json:"n"`
}

// purgeReport tells how far a node has executed the purge logs of other nodes.
type purgeReport struct {
	Logs   map[string]uint64    `json:"logs"`             // number of the last executed purge, by log ID
	Done   map[string]purgeMark `json:"done"`             // last executed purge in each node's current log, by node name
	Failed map[string]string    `json:"failed,omitempty"` // why the purge after Done failed, by node name
}

// Options are the parts of a node that a Purger uses.
type Options struct {
	Node    string         // name of this node
	Cluster gossip.Cluster // nil on a standalone node
	Workers Workers
	DataDir datadir.Dir
	Log     *slog.Logger

	// Await polls the function `results` until it returns waits == false or a timeout passes. Await returns the last
	// results.
	Await func(ctx context.Context, results func() (all []api.NodeResult, waits bool)) []api.NodeResult
}

// Workers removes responses from this node's cache. The implementation must apply its own timeout.
type Workers interface {
	PurgeCache(context.Context, api.CachePurge) error
}

// Purger executes the purges of all nodes on this node. Its methods may be called concurrently.
type Purger struct {
	opts Options
	wake chan struct{} // signalled when the cluster changes

	// Owned by CatchUp, and then by Run.
	logs    gossip.Cache[purgeLog]
	relayed gossip.Cache[[]purgeLog]
	reports gossip.Cache[purgeReport]
	failed  map[string]string // errors of the last attempt, by the ID of the log

	mu      sync.Mutex // guards the fields below, also while they are saved
	log     purgeLog
	history history
	counts  map[purgeLabels]purgeCount
}

// New reads the saved purges, and returns a warning if they are damaged.
func New(o Options) (p *Purger, warning string) {
	var saved savedPurges
	warning = o.DataDir.Load(purgesFile, &saved)
	if warning != "" {
		warning += "; this node executes the last purges of the cache again"
		saved = savedPurges{}
	}
	p = &Purger{
		opts: o, wake: make(chan struct{}, 1), counts: map[purgeLabels]purgeCount{}, failed: map[string]string{},
		log: purgeLog{ID: rand.Text()[:12]}, history: history{},
	}
	for _, l := range saved.Logs {
		if l.last() > 0 {
			p.history[l.ID] = l
		}
	}
	return p, warning
}

// Wake lets Run read the records of the other nodes at once. It never blocks.
func (p *Purger) Wake() {
	select {
	case p.wake <- struct{}{}:
	default: // a wake-up is already pending
	}
}

type purgeLabels struct{ scope, result string }

type purgeCount struct {
	purges uint64
	took   time.Duration // total duration of these purges
}

func (l *purgeLog) last() uint64 { return l.Dropped + uint64(len(l.Purges)) }

// add appends a purge and drops the oldest ones beyond the limits.
func (l *purgeLog) add(c api.CachePurge) purgeMark {
	l.Purges = append(l.Purges, c)
	size := 0
	for i := len(l.Purges) - 1; i >= 0; i-- {
		size += sizeOf(l.Purges[i])
		if len(l.Purges)-i > maxPurges || size > maxPurgeBytes && i < len(l.Purges)-1 {
			l.Dropped += uint64(i + 1)
			l.Purges = slices.Clone(l.Purges[i+1:])
			break
		}
	}
	return purgeMark{l.ID, l.last()}
}

func sizeOf(p api.CachePurge) int { return len(p.Tag) + len(p.URL) + len(p.Prefix) + len(p.Host) + 32 }

// after returns the purges that follow m. If some of them have been dropped from the log, it returns a single purge of
// the whole cache.
func (l *purgeLog) after(m purgeMark) []api.CachePurge {
	if m.Log != l.ID {
		m.Number = 0
	}
	switch {
	case m.Number < l.Dropped:
		return []api.CachePurge{{All: true}}
	case m.Number >= l.last():
		return nil
	}
	return l.Purges[m.Number-l.Dropped:]
}

// Purge removes stored responses on all nodes, or only on this node if c.Local is set. It purges this node's cache, and
// then waits until the reachable peers have responded or Options.Await gives up.
//
// In a cluster-wide purge, each node's failure appears in the results, including this node's. A purge of this node
// alone returns its failure as the error.
func (p *Purger) Purge(ctx context.Context, c api.CachePurge) ([]api.NodeResult, error) {
	own := api.NodeResult{Node: p.opts.Node, State: api.PurgeDone}
	if p.opts.Cluster == nil || c.Local {
		return []api.NodeResult{own}, p.purgeHere(ctx, c)
	}
	mark, err := p.publishPurge(c)
	if err != nil {
		return nil, err
	}
	if err := p.purgeHere(ctx, c); err != nil {
		own.State, own.Detail = api.PurgeFailed, err.Error()
	}
	others := p.opts.Await(ctx, func() ([]api.NodeResult, bool) { return p.purgeResults(mark) })
	return append([]api.NodeResult{own}, others...), nil
}

// purgeHere removes responses from this node's cache, and counts the purge in the metrics. It ignores the cancellation
// of ctx, because an upgrade cancels all admin API requests and would otherwise abort the purge. The upgrade waits for
// the purge instead. That wait is bounded, because PurgeCache has its own timeout.
func (p *Purger) purgeHere(ctx context.Context, c api.CachePurge) error {
	began := time.Now()
	err := p.opts.Workers.PurgeCache(context.WithoutCancel(ctx), c)
	scope, _ := c.Scope()
	scope, _, _ = strings.Cut(scope, " ")
	labels := purgeLabels{scope, api.PurgeDone}
	if err != nil {
		labels.result = api.PurgeFailed
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	count := p.counts[labels]
	p.counts[labels] = purgeCount{count.purges + 1, count.took + time.Since(began)}
	return err
}

// Samples returns the number and the duration of purges, those of other nodes included.
func (p *Purger) Samples() []stats.Sample {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []stats.Sample
	for c, count := range p.counts {
		all = append(all,
			stats.Sample{
				Name: "lbd_cache_purges_total", Value: float64(count.purges), Labels: []string{"scope", c.scope, "result", c.result},
			},
			stats.Sample{
				Name: "lbd_cache_purge_seconds_total", Value: count.took.Seconds(), Labels: []string{"scope", c.scope, "result", c.result},
			})
	}
	return all
}

// publishPurge sends a purge to the other nodes. It saves the purge first, so that nodes that are unreachable now can
// get it later.
func (p *Purger) publishPurge(c api.CachePurge) (purgeMark, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	mark := p.log.add(c)
	p.log.Time = time.Now().Unix()
	p.history.record(p.log, mark.Number)
	p.savePurges()
	if err := logTopic.Publish(p.opts.Cluster, p.log); err != nil {
		return mark, fmt.Errorf("send the purge to the other nodes: %w", err)
	}
	return mark, nil
}

// purgeResults returns the result of a purge on each other node. It reports whether one of them
// may still respond.
func (p *Purger) purgeResults(mark purgeMark) (all []api.NodeResult, waits bool) {
	reports := gossip.ByMember(reportTopic.Read(p.opts.Cluster))
	for _, peer := range p.opts.Cluster.Roster() {
		if peer.Self || peer.State == api.PeerLeft {
			continue
		}
		report := reports[peer.Name]
		result := api.NodeResult{
			Node: peer.Name, State: api.PurgeLate,
			Detail: "no response yet; the node removes the responses as soon as it receives the purge",
		}
		switch done := report.Done[p.opts.Node]; {
		case done.Log == mark.Log && done.Number >= mark.Number:
			result.State, result.Detail = api.PurgeDone, ""
		case peer.State != api.PeerAlive:
			result.State, result.Detail = api.PurgeUnreachable, "the node removes the responses when it is reachable again"
		case report.Failed[p.opts.Node] != "":
			result.State, result.Detail = api.PurgeFailed, report.Failed[p.opts.Node]+"; the node tries again"
		}
		waits = waits || result.State == api.PurgeLate || result.State == api.PurgeFailed
		all = append(all, result)
	}
	return all, waits
}

// CatchUp executes purges until this node has executed every purge that a live node reports, or until ctx ends. That
// includes waiting for logs that another node must first relay. Call it before Run.
func (p *Purger) CatchUp(ctx context.Context) {
	for p.executePurges(ctx); p.isBehind(); p.executePurges(ctx) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(catchUpEvery):
		}
	}
}

func (p *Purger) isBehind() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range fromPeers(p.opts, reportTopic, &p.reports) {
		for id, number := range r.Value.Logs {
			if r.Alive && p.history.done(id) < number {
				return true
			}
		}
	}
	return false
}

// Run executes the purges of the other nodes until ctx ends. It needs a cluster.
func (p *Purger) Run(ctx context.Context) {
	again := time.NewTicker(purgeAgain)
	defer again.Stop()
	for {
		p.executePurges(ctx)
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-again.C:
		}
	}
}

// executePurges executes the new purges in all logs, and publishes the progress and the logs that other nodes lack.
func (p *Purger) executePurges(ctx context.Context) {
	authors, relays := fromPeers(p.opts, logTopic, &p.logs), fromPeers(p.opts, relayTopic, &p.relayed)
	var logs []purgeLog
	published, offered := map[string]bool{p.log.ID: true}, map[string]bool{p.log.ID: true}
	for _, a := range authors {
		logs, published[a.Value.ID], offered[a.Value.ID] = append(logs, a.Value), true, a.Alive
	}
	p.mu.Lock()
	for _, r := range relays {
		logs = append(logs, slices.DeleteFunc(slices.Clone(r.Value), p.history.forgot)...)
	}
	p.mu.Unlock()
	progressed := p.executeLogs(ctx, logs)

	live := map[string]purgeReport{}
	for _, r := range fromPeers(p.opts, reportTopic, &p.reports) {
		if r.Alive {
			live[r.Member] = r.Value
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.history.trim(published)
	if progressed {
		p.savePurges()
	}
	err := reportTopic.Publish(p.opts.Cluster, p.report(authors))
	if relay := p.history.relay(p.opts.Node, live, offered); relay != nil {
		err = errors.Join(err, relayTopic.Publish(p.opts.Cluster, relay))
	} else {
		err = errors.Join(err, relayTopic.Withdraw(p.opts.Cluster))
	}
	if err != nil {
		p.opts.Log.Error("publish the executed purges", "err", err)
	}
}

// executeLogs executes the purges that this node has not executed yet, and reports whether there were any.
func (p *Purger) executeLogs(ctx context.Context, logs []purgeLog) (progressed bool) {
	clear(p.failed)
	emptied := false // set once this call has cleared the whole cache
	for _, l := range logs {
		p.mu.Lock()
		missing := l.after(purgeMark{l.ID, p.history.done(l.ID)})
		p.mu.Unlock()
		left := len(missing)
		for ; left > 0 && !emptied && ctx.Err() == nil; left-- {
			c := missing[len(missing)-left]
			// The purge has a scope that only a newer lbd understands. To be safe, clear the whole cache.
			if _, wrong := c.Scope(); wrong != nil {
				c = api.CachePurge{All: true}
			}
			if err := p.purgeHere(ctx, c); err != nil {
				p.opts.Log.Warn("execute a purge of another node", "err", err)
				p.failed[l.ID] = err.Error()
				break
			}
			emptied = c.All && !c.Soft
		}
		if emptied {
			left = 0
		}
		if left < len(missing) {
			p.mu.Lock()
			p.history.record(l, l.last()-uint64(left))
			p.mu.Unlock()
			progressed = true
		}
	}
	return progressed
}

// report returns the progress of this node. The caller holds mu.
func (p *Purger) report(authors []gossip.Message[purgeLog]) purgeReport {
	r := purgeReport{Logs: map[string]uint64{}, Done: map[string]purgeMark{}, Failed: map[string]string{}}
	for id := range p.history {
		r.Logs[id] = p.history.done(id)
	}
	for _, a := range authors {
		r.Done[a.Member] = purgeMark{a.Value.ID, p.history.done(a.Value.ID)}
		if text := p.failed[a.Value.ID]; text != "" {
			r.Failed[a.Member] = text
		}
	}
	return r
}

// fromPeers returns the records that the other nodes have published on a topic, sorted by node name.
func fromPeers[T any](o Options, topic gossip.Topic[T], cache *gossip.Cache[T]) []gossip.Message[T] {
	return slices.DeleteFunc(topic.ReadCached(o.Cluster, cache), func(m gossip.Message[T]) bool { return m.Member == o.Node })
}

// savedPurges is the content of purgesFile.
type savedPurges struct {
	Logs []purgeLog `json:"logs"`
}

// savePurges writes the history to purgesFile. If that fails, lbd merely repeats the purges after its next restart. The
// caller holds mu.
func (p *Purger) savePurges() {
	if err := p.opts.DataDir.Save(purgesFile, savedPurges{Logs: p.history.newestFirst()}); err != nil {
		p.opts.Log.Warn("save the executed purges", "err", err)
	}
}
