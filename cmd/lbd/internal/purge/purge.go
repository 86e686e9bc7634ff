// Package purge removes responses from the HTTP caches of all nodes. Start at New.
//
// Each node publishes two records: the last purges of its operators (purgeLog), and the last purge
// of each other node that it has executed (purgeReport). So a node that was unreachable finds the
// purges that it missed when it is back. If it missed more than the log holds, it removes all responses.
package purge

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

const (
	purgesPart    = "purges"
	reportPart    = "purged"
	purgesFile    = "purges.json" // in data_dir
	maxPurges     = 256
	maxPurgeBytes = 32 << 10
	maxPurgers    = 1024            // nodes whose last purge this node remembers
	purgeAgain    = 5 * time.Second // after a purge that the workers did not execute
)

// purgeLog has the last purges that began on a node. Their numbers are consecutive.
type purgeLog struct {
	ID      string           `json:"id"` // changes if the numbers begin again
	Dropped uint64           `json:"dropped,omitempty"`
	Purges  []api.CachePurge `json:"purges"` // numbers Dropped+1 and following
}

// purgeMark is the number of a purge in a log.
type purgeMark struct {
	Log    string `json:"log"`
	Number uint64 `json:"n"`
}

// purgeReport is the progress of a node in the logs of the others, by their names.
type purgeReport struct {
	Done   map[string]purgeMark `json:"done"`
	Failed map[string]string    `json:"failed,omitempty"` // errors of the purge after Done
}

// Options are the parts of a node that a Purger uses.
type Options struct {
	Node    string // name of this node
	Cluster Gossip // nil: a standalone node
	Workers Workers
	Store   store.Store
	Log     *slog.Logger

	// Await calls results until it waits no more, or a time limit passes, and returns the last results.
	Await func(ctx context.Context, results func() (all []api.NodeResult, waits bool)) []api.NodeResult
}

// Gossip exchanges records with the other nodes, like cluster.Cluster.
type Gossip interface {
	Peers() []api.Peer
	Publish(part string, body []byte, lazy bool) error
	Records(part string) []api.GossipRecord
}

// Workers removes stored responses on this node, within its own time limit.
type Workers interface {
	PurgeCache(context.Context, api.CachePurge) error
}

// Purger executes the purges of all nodes on this node. Its methods may be called concurrently.
type Purger struct {
	o    Options
	wake chan struct{} // after a change of the cluster

	mu     sync.Mutex // guards the fields below, also while they are saved
	log    purgeLog
	report purgeReport
	counts map[purgeLabels]purgeCount
}

// New reads the saved purges. If they are damaged, it returns a warning, and the other nodes treat
// the log as a new one.
func New(o Options) (p *Purger, warning string) {
	var saved savedPurges
	if warning = o.Store.Load(purgesFile, &saved); warning != "" {
		warning += "; nodes that are unreachable now miss the last purges of the cache"
		saved = savedPurges{}
	}
	if saved.Log.ID == "" {
		saved.Log = purgeLog{ID: rand.Text()}
	}
	if saved.Done == nil {
		saved.Done = map[string]purgeMark{}
	}
	return &Purger{
		o: o, wake: make(chan struct{}, 1), counts: map[purgeLabels]purgeCount{},
		log: saved.Log, report: purgeReport{Done: saved.Done, Failed: map[string]string{}},
	}, warning
}

// Wake lets Run read the records of the other nodes at once. It never blocks.
func (p *Purger) Wake() {
	select {
	case p.wake <- struct{}{}:
	default: // a token is already there
	}
}

type purgeLabels struct{ scope, result string }

type purgeCount struct {
	purges uint64
	took   time.Duration // in total
}

func (l *purgeLog) last() uint64 { return l.Dropped + uint64(len(l.Purges)) }

// add appends a purge and drops the oldest ones beyond the limits.
func (l *purgeLog) add(c api.CachePurge) purgeMark {
	l.Purges = append(l.Purges, c)
	size := 0
	for i := len(l.Purges) - 1; i >= 0; i-- {
		p := &l.Purges[i]
		size += len(p.Tag) + len(p.URL) + len(p.Prefix) + len(p.Host) + 32
		if len(l.Purges)-i > maxPurges || size > maxPurgeBytes && i < len(l.Purges)-1 {
			l.Dropped += uint64(i + 1)
			l.Purges = slices.Clone(l.Purges[i+1:])
			break
		}
	}
	return purgeMark{l.ID, l.last()}
}

// after returns the purges that follow a mark, or one of everything if some of them are not in
// the log any more.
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

// Purge removes stored responses on this node and, unless c.Local is set, on all nodes of
// the cluster. It returns when this node has removed them and the reachable nodes have
// responded, or when Options.Await gives up. The error is that of a node without others.
func (p *Purger) Purge(ctx context.Context, c api.CachePurge) ([]api.NodeResult, error) {
	own := api.NodeResult{Node: p.o.Node, State: api.PurgeDone}
	if p.o.Cluster == nil || c.Local {
		return []api.NodeResult{own}, p.purgeHere(ctx, c)
	}
	mark, err := p.publishPurge(c)
	if err != nil {
		return nil, err
	}
	if err := p.purgeHere(ctx, c); err != nil {
		own.State, own.Detail = api.PurgeFailed, err.Error()
	}
	others := p.o.Await(ctx, func() ([]api.NodeResult, bool) { return p.purgeResults(mark) })
	return append([]api.NodeResult{own}, others...), nil
}

// purgeHere removes stored responses of this node, and counts the purge. It ignores that ctx is
// canceled, because an upgrade cancels the requests of the admin API and waits for their
// responses. The supervisor has its own time limit.
func (p *Purger) purgeHere(ctx context.Context, c api.CachePurge) error {
	began := time.Now()
	err := p.o.Workers.PurgeCache(context.WithoutCancel(ctx), c)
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
			stats.Sample{Name: "lbd_cache_purges_total", Value: float64(count.purges), Labels: []string{"scope", c.scope, "result", c.result}},
			stats.Sample{Name: "lbd_cache_purge_seconds_total", Value: count.took.Seconds(), Labels: []string{"scope", c.scope, "result", c.result}})
	}
	return all
}

// publishPurge sends a purge to the other nodes. It is saved first, for nodes that are not
// reachable now.
func (p *Purger) publishPurge(c api.CachePurge) (purgeMark, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	mark := p.log.add(c)
	if err := p.savePurges(); err != nil {
		// After a restart this node would give the numbers to other purges.
		p.log = purgeLog{ID: rand.Text()}
		mark = p.log.add(c)
	}
	if err := p.publishPart(purgesPart, p.log); err != nil {
		return mark, fmt.Errorf("send the purge to the other nodes: %w", err)
	}
	return mark, nil
}

// purgeResults returns the result of a purge on each other node. It reports whether one of them
// may still respond.
func (p *Purger) purgeResults(mark purgeMark) (all []api.NodeResult, waits bool) {
	reports := map[string]purgeReport{}
	for _, r := range p.o.Cluster.Records(reportPart) {
		var one purgeReport
		if json.Unmarshal(r.Body, &one) == nil {
			reports[r.Member] = one
		}
	}
	for _, peer := range p.o.Cluster.Peers() {
		if peer.Self || peer.State == api.PeerLeft {
			continue
		}
		report, published := reports[peer.Name]
		result := api.NodeResult{Node: peer.Name, State: api.PurgeLate, Detail: "no response yet; the node removes the responses as soon as it receives the purge"}
		switch done := report.Done[p.o.Node]; {
		case done.Log == mark.Log && done.Number >= mark.Number:
			result.State, result.Detail = api.PurgeDone, ""
		case peer.State != api.PeerAlive:
			result.State, result.Detail = api.PurgeUnreachable, "the node removes the responses when it is reachable again"
		case report.Failed[p.o.Node] != "":
			result.State, result.Detail = api.PurgeFailed, report.Failed[p.o.Node]+"; the node tries again"
		case !published:
			result.Detail = "no response yet; versions of lbd without purges in the cluster never respond"
		}
		waits = waits || result.State == api.PurgeLate || result.State == api.PurgeFailed
		all = append(all, result)
	}
	return all, waits
}

// Run executes the purges of the other nodes until ctx ends. It needs a cluster.
func (p *Purger) Run(ctx context.Context) {
	if err := p.publishLog(); err != nil {
		p.o.Log.Error("send the last purges to the other nodes", "err", err)
	}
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

// publishLog publishes the purges of this node again, after a restart.
func (p *Purger) publishLog() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.log.Purges) == 0 {
		return nil
	}
	return p.publishPart(purgesPart, p.log)
}

func (p *Purger) publishPart(part string, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return p.o.Cluster.Publish(part, body, false)
}

func (p *Purger) executePurges(ctx context.Context) {
	for _, r := range p.o.Cluster.Records(purgesPart) {
		var log purgeLog
		if r.Member != p.o.Node && json.Unmarshal(r.Body, &log) == nil {
			p.executeLog(ctx, r.Member, &log)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.publishPart(reportPart, p.report); err != nil {
		p.o.Log.Error("publish the executed purges", "err", err)
	}
}

// executeLog executes the purges in the log of a node that this node has not executed yet.
func (p *Purger) executeLog(ctx context.Context, member string, log *purgeLog) {
	p.mu.Lock()
	done := p.report.Done[member]
	p.mu.Unlock()
	missing := log.after(done)
	if len(missing) == 0 {
		return
	}
	completed, err := 0, error(nil)
	for ; completed < len(missing) && err == nil; completed++ {
		c := missing[completed]
		if _, wrong := c.Scope(); wrong != nil { // a newer version defines another scope
			c = api.CachePurge{All: true}
		}
		if err = p.purgeHere(ctx, c); err != nil {
			break
		}
	}
	if completed > 0 {
		done = purgeMark{log.ID, log.last() - uint64(len(missing)-completed)}
	}
	p.recordPurges(member, done, err)
}

// recordPurges saves the progress in the log of a node.
func (p *Purger) recordPurges(member string, done purgeMark, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.o.Log.Warn("execute a purge of another node", "node", member, "err", err)
		p.report.Failed[member] = err.Error()
	} else {
		delete(p.report.Failed, member)
	}
	if p.report.Done[member] == done {
		return
	}
	p.report.Done[member] = done
	if len(p.report.Done) > maxPurgers { // names of nodes that left long ago
		known := map[string]bool{}
		for _, r := range p.o.Cluster.Records(purgesPart) {
			known[r.Member] = true
		}
		maps.DeleteFunc(p.report.Done, func(name string, _ purgeMark) bool { return !known[name] })
	}
	if err := p.savePurges(); err != nil { // after a restart the node executes them again
		p.o.Log.Warn("save the executed purges", "err", err)
	}
}

// savedPurges is the content of purgesFile.
type savedPurges struct {
	Log  purgeLog             `json:"log"`
	Done map[string]purgeMark `json:"done"`
}

// savePurges writes purgesFile. The caller holds mu.
func (p *Purger) savePurges() error {
	return p.o.Store.Save(purgesFile, savedPurges{p.log, p.report.Done})
}
