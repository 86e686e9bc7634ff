package balance

import (
	"math"
	"time"
)

const (
	// A window has at least windowSamples samples, and lasts for at least windowLatencies times their mean. Two windows
	// are level if the logarithms of their means differ by less than levelTolerance, which is about 10 %.
	//
	// At a load of 105 %, the wait in a queue grows by 50 ms per second. In a window of four times that wait, it grows by
	// 20 %, however long the queue already is. So, apart from noise, a queue looks level only between 97 and 103 % load.
	windowSamples   = 32
	windowLatencies = 4
	levelTolerance  = 0.1
	// Sparing a backend can leave a queue that shrinks very slowly. If that queue set the level, the next attempt to spare
	// the backend could build a longer one, and so on. So the latency must have outlasted the last attempt by drainLatencies
	// times its own length, such as 30 s for 500 ms. Up to a load of 98 %, a queue usually drains in that time.
	drainLatencies = 60
	// maxAbandoned is the largest share of clients that may give up in a level window. Their timeouts cap the measured
	// latency, so a growing queue would look level too. With a tenth, a few impatient clients would often exceed the share
	// by chance.
	maxAbandoned = 1.0 / 3
)

// plateau finds the latency that a pool has while every backend gets its turns. It compares the geometric means of
// consecutive windows. For example, means of 50, 310, 500 and 520 ms give a level of 520 ms, whereas means of 50, 310, 500
// and 800 ms give none.
type plateau struct {
	level    time.Duration // 0 if unknown
	previous float64       // the mean of the logarithms in the last window
	current  window
	sparedAt time.Duration // when a suspended backend was last spared; 0 if never
}

type window struct {
	start              time.Duration
	sum                float64 // the sum of the logarithms of the latencies
	samples, abandoned int
}

// add takes a sample. isSparing is set while the other backends take the requests of a suspended one.
func (p *plateau) add(o *Outcome, now time.Duration, isSparing bool) {
	w := &p.current
	w.sum += logOf(o.Latency + o.Queued)
	w.samples++
	if o.Result == Abandoned {
		w.abandoned++
	}
	if isSparing {
		p.sparedAt = now
	}
	mean := w.sum / float64(w.samples)
	latency := durationOf(mean)
	if w.samples < windowSamples || now-w.start < windowLatencies*latency {
		return
	}

	clientsGaveUp := float64(w.abandoned) > maxAbandoned*float64(w.samples)
	if clientsGaveUp || latency < p.level/2 {
		p.level = 0
	}
	if !clientsGaveUp && !p.mayStemFromSparing(latency, now) && math.Abs(mean-p.previous) < levelTolerance {
		p.level = latency
	}
	p.previous, p.current = mean, window{start: now}
}

// mayStemFromSparing reports whether a latency could be that of a queue which the monitor caused; see drainLatencies.
func (p *plateau) mayStemFromSparing(latency, now time.Duration) bool {
	return p.sparedAt > 0 && now-p.sparedAt <= drainLatencies*latency
}
