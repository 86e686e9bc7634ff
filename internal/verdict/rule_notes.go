package verdict

import (
	"fmt"
	"slices"
	"time"
)

// notes describes traffic that has suddenly stopped. Such stops are not reported as problems, because a finished batch
// job or a cache purge looks the same as a fault.
func (r *Report) notes() []string {
	var silent, uncached []string
	for _, name := range sortedKeys(r.Routes) {
		route := r.Routes[name]
		n := route.Requests.newest()
		if route.IsUncounted || r.span(n) < minSilence || r.span(n) > maxNoteAge {
			continue
		}
		if rate := r.steadyRate(&route.Served, n); rate*r.span(n).Seconds() >= minMissing {
			silent = append(silent,
				fmt.Sprintf("%s has had no request for %s, after %s%s; if that is unexpected, "+
					"check DNS and the network path to the listener",
					routeSubject(name), r.span(n).Round(time.Second), perMinute(rate), since(r.changeAround(n))))
		}
	}
	for _, pool := range sortedKeys(r.Caches) {
		cache := r.Caches[pool]
		if n, rate := r.replaced(&cache.Hits, &cache.Misses); n > 0 {
			uncached = append(uncached,
				fmt.Sprintf("the cache of pool %s has had almost no hits for %s, after %s%s; "+
					"`lbctl cache` lists why responses are not stored",
					pool, r.span(n).Round(time.Second), perMinute(rate), since(r.changeAround(n))))
		}
	}
	return slices.Concat(truncateList(silent), truncateList(uncached), truncateList(r.challengeNotes()))
}

const (
	minMissing = 25 // minimum number of expected requests that did not arrive
	minSilence = 45 * time.Second
	maxNoteAge = 30 * time.Minute
)

// replaced detects that one outcome has taken the place of another. For example, `usual` counts cache hits and
// `instead` counts misses. The hits must have fallen below a tenth of their earlier steady rate, and the misses must
// have reached at least half of that rate. The function returns how many bands this has lasted, and the earlier rate.
func (r *Report) replaced(usual, instead *Counts) (length int, rate float64) {
	if instead.newest() >= minuteBands {
		return 0, 0
	}
	for n := shortBands; r.span(n) <= maxNoteAge && usual.last(n) <= instead.last(n)/5; n++ {
		steady := r.steadyRate(usual, n+1)
		if expected := steady * r.span(n).Seconds(); expected >= minMissing && usual.last(n) < expected/10 &&
			instead.last(n) >= expected/2 {
			length, rate = n, steady
		}
	}
	return length, rate
}

func perMinute(rate float64) string { return fmt.Sprintf("%.0f a minute", 60*rate) }
