package canary

import (
	"fmt"
	"math"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

const (
	// deviations is half the width of a confidence interval, in standard deviations. It is more than
	// the usual 2, because the comparison is repeated every second.
	deviations = 3
	// minErrors is the smallest number of errors for which the normal approximation is usable.
	minErrors = 5
	// minSlower is the smallest latency difference that counts against a canary. A smaller difference may only mean
	// that the canary runs in another rack.
	minSlower = time.Millisecond
	// minTail keeps the first few slow requests to a new process from causing a rollback. Until a step ends, a latency
	// quantile is trusted only if at least minTail requests lie above it. For example, p95 needs 1000 successful
	// requests in each pool.
	minTail = 50
)

// compare checks the canary's errors and latency against the stable pool's. `excess` describes a limit that the canary
// exceeds, or is "".
//
// `certain` is true if the excess is statistically significant, judged by the confidence intervals of the two pools.
// During a step, the gap between the intervals must exceed the limit. At the end of the step, when `due` is set, any
// gap is enough.
func compare(p *config.Promote, o *stats.CanaryOutcomes, due bool) (excess string, certain bool) {
	excess, certain = compareErrors(p, o, due)
	for _, q := range []float64{0.5, 0.95} {
		if text, sure := compareLatency(p, o, q, due); !certain && text != "" {
			excess, certain = text, sure
		}
	}
	return excess, certain
}

func compareErrors(p *config.Promote, o *stats.CanaryOutcomes, due bool) (excess string, certain bool) {
	n, m := o.Canary.Requests(), o.Stable.Requests()
	if n == 0 || m == 0 {
		return "", false
	}
	canary, stable, limit := float64(o.Canary.Errors)/float64(n), float64(o.Stable.Errors)/float64(m), float64(p.Errors)
	if canary <= stable+limit {
		return "", false
	}
	if due {
		limit = 0
	}
	excess = fmt.Sprintf("%s of %d requests failed, and %s of %d in %s; the limit is +%s",
		percent(canary), n, percent(stable), m, p.Stable, p.Errors)
	return excess, o.Canary.Errors >= minErrors && wilson(canary, n, -deviations) > wilson(stable, m, deviations)+limit
}

func compareLatency(p *config.Promote, o *stats.CanaryOutcomes, q float64, due bool) (excess string, certain bool) {
	n, m := successes(&o.Canary), successes(&o.Stable)
	canary, stable, limit := quantile(&o.Canary, q), quantile(&o.Stable, q), float64(p.Latency)
	if m == 0 || canary < stable+minSlower || float64(canary) <= limit*float64(stable) {
		return "", false
	}
	excess = fmt.Sprintf("the p%.0f latency of %d requests is %s, and %s in %s; the limit is %s",
		100*q, n, rounded(canary), rounded(stable), p.Stable, p.Latency)
	if due {
		limit = 1
	} else if float64(min(n, m))*(1-q) < minTail {
		return excess, false
	}
	low, high := quantile(&o.Canary, wilson(q, n, -deviations)), quantile(&o.Stable, wilson(q, m, deviations))
	return excess, float64(low) > limit*float64(high)
}

// wilson returns one end of the Wilson score interval for a proportion: the lower end if z is negative, otherwise the
// upper end. The number of requests must be positive. See E. B. Wilson, "Probable inference, the law of succession, and
// statistical inference", 1927.
func wilson(share float64, requests uint64, z float64) float64 {
	n := float64(requests)
	return (share + z*z/(2*n) + z*math.Sqrt(share*(1-share)/n+z*z/(4*n*n))) / (1 + z*z/n)
}

// quantile returns the q-quantile (q < 1) of the latency of successful requests, or 0 if there are none.
func quantile(o *stats.Outcomes, q float64) time.Duration {
	rank := q * float64(successes(o))
	for i, n := range &o.Latencies {
		if n > 0 && rank <= float64(n) {
			low, high := stats.LatencyBound(i), stats.LatencyBound(i+1)
			return low + time.Duration(float64(high-low)*rank/float64(n))
		}
		rank -= float64(n)
	}
	return 0
}

func successes(o *stats.Outcomes) uint64 { return o.Requests() - o.Errors }

// subtract removes earlier counts from o. It returns false if a counter has fallen, which leaves o invalid.
func subtract(o, earlier *stats.Outcomes) bool {
	ok := o.Errors >= earlier.Errors
	o.Errors -= earlier.Errors
	for i, n := range &earlier.Latencies {
		ok = ok && o.Latencies[i] >= n
		o.Latencies[i] -= n
	}
	return ok
}

func results(o *stats.Outcomes) api.PoolResults {
	return api.PoolResults{Requests: o.Requests(), Errors: o.Errors, Median: rounded(quantile(o, 0.5)), P95: rounded(quantile(o, 0.95))}
}

func rounded(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

// percent writes a share from 0 to 1 with at most two decimals: "2.5%".
func percent(share float64) string { return config.Share(math.Round(share*1e4) / 1e4).String() }
