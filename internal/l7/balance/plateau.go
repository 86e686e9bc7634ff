package balance

import (
	"math"
	"time"
)

const (
	// Latencies are averaged over windows. A window has at least windowSamples samples, and lasts at least
	// windowLatencies times the mean latency. The latency counts as steady if the means of two consecutive windows are
	// within about 10 %, that is, if their logarithms differ by less than levelTolerance.
	//
	// A queue seldom passes that test. At a load of 105 %, the wait grows by 50 ms per second. In a window that lasts
	// four times the wait, it grows by 20 %, however long the queue already is. Apart from noise, a queue looks steady
	// only between 97 and 103 % load.
	windowSamples   = 32
	windowLatencies = 4
	levelTolerance  = 0.1
	// A latency is accepted as steady only if no suspended backend has been avoided for drainLatencies times that
	// latency, such as 30 s for 500 ms. Avoiding a backend can leave the others with a queue that shrinks very slowly.
	// If that queue counted as normal, the next attempt could build a longer one, and so on. Up to a load of 98 %, a
	// queue usually drains within this time.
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

// mayStemFromSparing reports whether the latency may be due to a queue that built up while a suspended backend was
// being avoided; see drainLatencies.
func (p *plateau) mayStemFromSparing(latency, now time.Duration) bool {
	return p.sparedAt > 0 && now-p.sparedAt <= drainLatencies*latency
}
