package verdict

import (
	"sort"
	"time"
)

// Step is the time between two calls of History.Advance.
const Step = 5 * time.Second

// A Report divides the last hour into time bands, which get wider with age. Band 0 is the step in progress. Bands are
// defined by age instead of by timestamp, so the reports of several nodes can be added up even if their clocks differ.
const (
	bands       = 40
	shortBands  = 2  // the last 5 to 10 s
	minuteBands = 12 // the last 55 to 60 s
	steps       = 1 + int(time.Hour/Step)
)

// firstStep[i] is the age, in steps, at which band i begins. The extra final element is the age at which the last band
// ends.
var firstStep = func() (first [bands + 1]int) {
	for band := range bands {
		width := 5 * time.Minute
		switch age := time.Duration(first[band]) * Step; {
		case age <= time.Minute:
			width = Step
		case age <= 5*time.Minute:
			width = 30 * time.Second
		case age <= 15*time.Minute:
			width = time.Minute
		}
		first[band+1] = first[band] + int(width/Step)
	}
	return first
}()

func bandOf(step int) int { return sort.SearchInts(firstStep[:], step+1) - 1 }

// Counts holds the number of requests in each band, newest first.
type Counts [bands]float64

func (c *Counts) add(more *Counts) {
	for band, n := range more {
		c[band] += n
	}
}

func (c *Counts) subtract(part *Counts) {
	for band, n := range part {
		c[band] = max(c[band]-n, 0)
	}
}

// sum adds up the bands in the half-open range [from, to).
func (c *Counts) sum(from, to int) (sum float64) {
	for band := from; band < min(to, bands); band++ {
		sum += c[band]
	}
	return sum
}

// last adds up the newest n bands.
func (c *Counts) last(n int) float64 { return c.sum(0, n) }

// newest returns the index of the most recent band that has requests. If all bands are empty, it returns the number of
// bands.
func (c *Counts) newest() (band int) {
	for band < bands && c[band] == 0 {
		band++
	}
	return band
}

// oldest returns the index of the oldest non-empty band among the newest n bands, or -1 if they are all empty.
func (c *Counts) oldest(n int) int {
	band := min(n, bands) - 1
	for band >= 0 && c[band] == 0 {
		band--
	}
	return band
}

// span returns the time that the newest n bands cover.
func (r *Report) span(n int) time.Duration {
	if n <= 0 {
		return 0
	}
	return r.Elapsed + time.Duration(firstStep[min(n, bands)]-1)*Step
}

// period returns the approximate age of the oldest request in the newest n bands, rounded to seconds for display.
func (r *Report) period(c *Counts, n int) time.Duration {
	return max(r.span(c.oldest(n)+1), time.Second).Round(time.Second)
}

// rate returns the requests per second between two ages. It assumes that requests are spread evenly within a band.
func (r *Report) rate(c *Counts, from, to time.Duration) (rate float64) {
	for band, n := range c {
		begin, end := r.span(band), r.span(band+1)
		if overlap := min(end, to) - max(begin, from); overlap > 0 {
			rate += n * overlap.Seconds() / (end - begin).Seconds() / (to - from).Seconds()
		}
	}
	return rate
}

// steadyRate returns the request rate that was sustained before the newest n bands. It measures three consecutive
// periods and takes the lowest rate. A short burst, such as one visitor loading a page with a hundred images, therefore
// does not count as normal traffic.
func (r *Report) steadyRate(c *Counts, n int) float64 {
	const minPeriod = 20 * time.Second
	from, began := r.span(n), c.oldest(bands)
	if began <= n || r.span(began+1)-from < 3*Step {
		return 0
	}
	lowestUntil := func(end time.Duration) float64 {
		period := min(max(from, minPeriod), (end-from)/3)
		return min(r.rate(c, from, from+period), r.rate(c, from+period, from+2*period), r.rate(c, from+2*period, from+3*period))
	}
	if began == n+1 {
		return lowestUntil(r.span(began + 1))
	}
	// Leave out the oldest band. The traffic began partway through it, so its rate would be too low.
	return lowestUntil(r.span(began))
}

// expected returns how many requests the newest n bands would have at the rate just before them.
func (r *Report) expected(c *Counts, n int) float64 {
	from := r.span(n)
	return r.rate(c, from, from+min(max(from, 4*Step), time.Minute)) * from.Seconds()
}

// continues reports whether the failures in the newest n bands may still be going on. They count as over once there has
// been none for ten times the usual gap between failures. That waiting time is at least a minute, and at most half an
// hour.
func (r *Report) continues(failed *Counts, n int) bool {
	pause := r.span(failed.newest())
	usualPause := (r.span(failed.oldest(n)) - pause) / time.Duration(max(failed.last(n), 1))
	return failed.newest() < minuteBands || pause < min(10*usualPause, 30*time.Minute)
}
