package balance

import (
	"math"
	"time"
)

const (
	// Latencies are averaged over time windows. A window has at least 32 samples, and lasts at least 4 times the mean
	// latency. The latency counts as steady if the means of two consecutive windows differ by less than about 10 %
	// (levelTolerance).
	//
	// Because the window grows with the latency, even a long queue seldom looks steady. For example, at 105 % load, the
	// wait grows by 50 ms per second. A wait of 1 s gives a window of 4 s, in which the wait grows by 20 %. A wait of
	// 10 s gives a window of 40 s, and again 20 %. Apart from noise, a queue looks steady only between 97 and 103 %
	// load.
	windowSamples   = 32
	windowLatencies = 4
	levelTolerance  = 0.1
	// Avoiding a suspended backend can leave the other backends with a queue. That queue may drain so slowly that the
	// latency looks steady. If the monitor accepted this latency as normal, it would allow an even longer queue next
	// time.
	//
	// So after a backend was last avoided, the monitor waits before it accepts any latency as steady. The wait is
	// drainLatencies times the latency, such as 30 s for 500 ms. Up to a load of 98 %, a queue usually drains in this
	// time.
	drainLatencies = 60
	// A window does not count as steady if the share of clients that gave up exceeds maxAbandoned. Their timeouts cap
	// the measured latency, so even a growing queue would look steady. A limit of a tenth would be too low: a few
	// impatient clients would often exceed it by chance.
	maxAbandoned = 1.0 / 3
)

// plateau finds the level at which a pool's latency settles while no backend is being avoided. It compares the
// geometric means of consecutive time windows. For example, means of 50, 310, 500 and 520 ms give a level of 520 ms,
// whereas means of 50, 310, 500 and 800 ms give none.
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

// threshold returns the highest latency that still belongs to the plateau, or 0 if there is no plateau.
func (p *plateau) threshold() time.Duration { return time.Duration(plateauMargin * float64(p.level)) }

// mayStemFromSparing reports whether the latency may be due to a queue that built up while a suspended backend was
// being avoided; see drainLatencies.
func (p *plateau) mayStemFromSparing(latency, now time.Duration) bool {
	return p.sparedAt > 0 && now-p.sparedAt <= drainLatencies*latency
}
