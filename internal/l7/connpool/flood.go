package connpool

import (
	"math"
	"math/bits"
	"slices"
	"time"
)

// This file detects a sudden flood without waiting for slow responses. At ten times the capacity, each second of delay leaves
// nine seconds of work in the backends. Each of many processes gets few responses in that time, and a backend that works on all
// requests at once sends none.
//
// A flood has four signs, and each one excludes something harmless:
//
//	no page arrives in time           long polls, which are never pages
//	requests have at least doubled    a service that has slowed down
//	most of them are unanswered       a crowd that the pool can serve
//	they come from many networks      one client that asks for slow pages

// Request describes a request that needs no permit.
type Request struct {
	Class  Class
	Client uint64 // a hash of the client's network
	IsPage bool   // a browser's navigation
}

// floodWatch holds what is usual for a pool, and the probe in progress.
type floodWatch struct {
	pages pageTimes

	rate      float64 // requests per second before the probe, averaged over rateSpan
	sampledAt time.Duration
	requests  int // since sampledAt

	probe probe
}

// probe counts the traffic from when a page was requested until that page or a later one arrives in time.
type probe struct {
	began   time.Duration // 0 if no probe is in progress
	usual   time.Duration // pageTimes.usual at that time
	clients uint64        // one bit for each client's hash
	byClass [classes]tally
	all     tally
}

// patience returns the latency up to which a page is in time.
func (p *probe) patience() time.Duration { return max(minTarget, 2*p.usual) }

type tally struct{ requests, responses int }

func (t tally) keepsUp() bool { return 2*t.responses > t.requests }

const (
	rateSpan = 5 * time.Second
	// longestProbe keeps a long calm from diluting a flood, in case a probe's page has failed and no other one has followed.
	longestProbe = 10 * time.Second
	floodClients = 8
)

// WatchRequest counts a request, and turns the limit on if the request shows a flood. Observe explains maxWait.
func (l *Limit) WatchRequest(r Request, now, maxWait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.floods == nil {
		l.floods = &floodWatch{sampledAt: now}
	}
	w := l.floods
	w.add(r, now)
	target := targetFor(w.probe.usual * 3 / 2)
	if l.IsOn() || target > maxWait/2 || !w.isFlood(now) {
		return
	}
	served := float64(w.probe.all.responses) / (now - w.probe.began).Seconds()
	l.begin(max(served, min(w.rate, 2*served), 1), target, target, now)
	l.limited.Store(w.probe.queueing())
	l.evidence, l.needsTrial, l.patience = nil, true, w.probe.patience()
	w.probe.began, w.requests, w.sampledAt = 0, 0, now
}

// BeginTrial reports whether a page may pass the limit to test a flood. Only the first one does.
func (l *Limit) BeginTrial() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isDue := l.needsTrial
	l.needsTrial = false
	return isDue
}

// EndTrial turns the limit off if the trial's page has met no queue. The probe's page was then slow by chance.
func (l *Limit) EndTrial(latency time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if latency < l.patience {
		l.limited.Store(0)
	}
}

// WatchResponse counts the response to a request that WatchRequest has counted.
func (l *Limit) WatchResponse(c Class, isPage bool, latency, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.floods
	if w == nil {
		return
	}
	p := &w.probe
	p.all.responses++
	p.byClass[c].responses++
	if !isPage {
		return
	}
	w.pages.add(latency, now)
	if latency < p.patience() && now-latency >= p.began {
		p.began = 0
	}
}

func (w *floodWatch) add(r Request, now time.Duration) {
	p := &w.probe
	if now-p.began > longestProbe {
		p.began = 0
	}
	if p.began == 0 && r.IsPage && w.pages.count > 0 {
		w.sampleRate(now)
		*p = probe{began: now, usual: w.pages.usual}
	}
	w.requests++
	p.all.requests++
	p.byClass[r.Class].requests++
	p.clients |= 1 << (r.Client % 64)
}

func (w *floodWatch) sampleRate(now time.Duration) {
	if elapsed := (now - w.sampledAt).Seconds(); elapsed > 0 {
		w.rate += (float64(w.requests)/elapsed - w.rate) * -math.Expm1(-elapsed/rateSpan.Seconds())
		w.sampledAt, w.requests = now, 0
	}
}

func (w *floodWatch) isFlood(now time.Duration) bool {
	p := &w.probe
	span := now - p.began
	hasDoubled := float64(p.all.requests) > 2*w.rate*span.Seconds()+8 // the margin is for chance at a low rate
	return p.began != 0 && span >= p.patience() && hasDoubled && !p.all.keepsUp() && bits.OnesCount64(p.clients) >= floodClients
}

// queueing returns a bit mask of the classes, without those that evidently bypass the queue.
func (p *probe) queueing() (mask uint32) {
	for c, t := range p.byClass {
		if t.requests < groupSize || !t.keepsUp() {
			mask |= 1 << c
		}
	}
	return mask
}

// pageTimes samples the latency of pages. A pool may serve few of them, so unlike history.usual, the estimate must be right
// after a few samples.
type pageTimes struct {
	samples   [32]time.Duration
	count     int
	sampledAt time.Duration
	usual     time.Duration // the 75th percentile, which the limit compares with its target
}

func (t *pageTimes) add(latency, now time.Duration) {
	if now-t.sampledAt < 2*groupTime {
		return
	}
	t.samples[t.count%len(t.samples)], t.sampledAt = latency, now
	t.count++
	all := t.samples
	sorted := all[:min(t.count, len(all))]
	slices.Sort(sorted)
	t.usual = sorted[len(sorted)*3/4]
}
