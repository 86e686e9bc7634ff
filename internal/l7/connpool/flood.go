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
//	most pages are overdue              long polls, which are never pages
//	requests have at least doubled      a service that has slowed down
//	most of them are unanswered         a crowd that the pool can serve
//	they come from many networks        one client that asks for slow pages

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
	weight    float64 // grows to 1, so that the first samples count fully
	sampledAt time.Duration
	requests  int // since sampledAt

	probe probe
}

// probe counts the traffic from a request for a page until the pages since then have proved to be in time.
type probe struct {
	began   time.Duration // 0 if no probe is in progress
	usual   time.Duration // pageTimes.usual at that time
	surged  time.Duration // when the requests had doubled, or 0
	clients uint64        // one bit for each client's hash
	pages   tally         // its responses are only those in time
	all     tally
	byClass [classes]tally
}

type tally struct{ requests, responses int }

func (t tally) keepsUp() bool { return 2*t.responses > t.requests }

const (
	rateSpan = 20 * time.Second
	// longestProbe keeps a long calm from diluting a flood, in case a probe's page has failed and no other one has followed.
	longestProbe = 10 * time.Second
	floodClients = 8
	// slowPage is the least latency of a page that shows a queue without regard to the pool's past.
	slowPage = time.Second
)

// WatchRequest counts a request, and reports whether it shows a flood. The limit then turns on, but only if the process has
// seen how long pages take, because all pages of a site may be slow. Observe explains maxWait.
func (l *Limit) WatchRequest(r Request, now, maxWait time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.floods == nil {
		l.floods = &floodWatch{sampledAt: now}
	}
	w, p := l.floods, &l.floods.probe
	w.add(r, now)
	if l.IsOn() || !w.isFlood(now) {
		return false
	}
	if target := targetFor(p.usual * 3 / 2); p.usual > 0 && target <= maxWait/2 {
		served := float64(p.all.responses) / (now - p.began).Seconds()
		l.begin(max(served, min(w.rate, 2*served), 1), target, target, now)
		l.limited.Store(p.queueing())
		l.evidence = nil
		l.alarm = &alarm{needsTrial: true, patience: max(slowPage, 2*p.patience()), drainsUntil: now + longestDrain,
			arrivedIn: now - p.began, unanswered: p.all.requests - p.all.responses}
	}
	p.began, w.requests, w.sampledAt = 0, 0, now
	return true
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
		p.pages.responses++
	}
}

func (w *floodWatch) add(r Request, now time.Duration) {
	p := &w.probe
	if span := now - p.began; span > longestProbe || !p.arePagesOverdue() && span >= p.patience() {
		p.began = 0
	}
	if p.began == 0 && r.IsPage {
		w.sampleRate(now)
		*p = probe{began: now, usual: w.pages.usual}
	}
	w.requests++
	p.all.requests++
	p.byClass[r.Class].requests++
	p.clients |= 1 << (r.Client % 64)
	if r.IsPage {
		p.pages.requests++
	}
	usual := w.rate * max(now-p.began, p.patience()).Seconds()
	if float64(p.all.requests) <= 2*usual+8 { // the margin is for chance at a low rate
		p.surged = 0
	} else if p.surged == 0 {
		p.surged = now
	}
}

func (w *floodWatch) sampleRate(now time.Duration) {
	// The first requests of a process come together, so a rate from them alone would hide any flood.
	if elapsed := (now - w.sampledAt).Seconds(); elapsed >= slowPage.Seconds()/2 {
		share := -math.Expm1(-elapsed / rateSpan.Seconds())
		w.weight += (1 - w.weight) * share
		w.rate += (float64(w.requests)/elapsed - w.rate) * share / w.weight
		w.sampledAt, w.requests = now, 0
	}
}

func (w *floodWatch) isFlood(now time.Duration) bool {
	p := &w.probe
	// In the first moments of a surge, the trial would find no queue yet, and let the waiters in all at once.
	if p.began == 0 || now-p.began < p.patience() || p.surged == 0 || now-p.surged < p.patience()/2 {
		return false
	}
	return p.arePagesOverdue() && !p.all.keepsUp() && bits.OnesCount64(p.clients) >= floodClients
}

// patience returns the latency up to which a page is in time.
func (p *probe) patience() time.Duration {
	if p.usual == 0 {
		return slowPage
	}
	return max(minTarget, 2*p.usual)
}

// arePagesOverdue reports whether under 40 % of the pages have arrived in time. Once the patience has passed, a healthy pool
// has sent about half of them or more, and a flooded one only the cheapest.
func (p *probe) arePagesOverdue() bool { return 5*p.pages.responses < 2*p.pages.requests }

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
	usual     time.Duration // the 75th percentile, which the limit compares with its target; 0 without samples
}

func (t *pageTimes) add(latency, now time.Duration) {
	if now-t.sampledAt < 2*groupTime {
		return
	}
	t.samples[t.count%len(t.samples)], t.sampledAt = max(latency, time.Microsecond), now
	t.count++
	all := t.samples
	sorted := all[:min(t.count, len(all))]
	slices.Sort(sorted)
	t.usual = sorted[len(sorted)*3/4]
}
