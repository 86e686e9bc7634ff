package stats

import (
	"cmp"
	"slices"
	"time"
)

// CodeClasses lists the values of the metric label code_class. A request that got no response counts as "none". A TCP
// connection has no status code, so it counts as "none" if it failed, and as "other" if it succeeded. So does
// the page of a challenge.
var CodeClasses = [...]string{"none", "1xx", "2xx", "3xx", "4xx", "5xx", "other"}

// Limits on the series in a Breakdown. A configuration may have 100 000 routes, so only those with traffic get a series.
// Taking the first ones in the file instead would omit the last route, which often has the most requests.
const (
	MaxSeries       = 10_000
	MaxMetricSeries = 200 // each costs Prometheus about 25 series of its own
	MaxSeriesName   = 256 // bytes
)

// seriesIdle is how long a series must go without requests before it may be evicted to make room for another.
const seriesIdle = 10 * time.Minute

// Breakdown counts requests by route or by host, in a bounded number of series. It is immutable.
type Breakdown struct {
	Total  uint64   `json:"total"`  // all requests, including those of removed series
	Series []Series `json:"series"` // sorted by name
}

// Series counts the requests of one route or host.
type Series struct {
	Name string `json:"name"`
	// Began is the value of Breakdown.Total when this series was created. It distinguishes the series from an earlier
	// one with the same name that was removed.
	Began   uint64                   `json:"began"`
	Used    int64                    `json:"used"` // Unix time of the last increase
	Classes [len(CodeClasses)]uint64 `json:"classes"`
	Errors  uint64                   `json:"errors,omitempty"` // see telemetry.Record.IsError; they may be of any class
	// Buckets holds the TimingCounts without the zeros at their end. Copies of a Series share it, so it never changes in place.
	Buckets []uint64 `json:"timing"`
	Seconds float64  `json:"seconds"`
}

// Requests returns the number of requests.
func (s *Series) Requests() (n uint64) {
	for _, c := range s.Classes {
		n += c
	}
	return n
}

// Timing returns the latencies of the requests.
func (s *Series) Timing() *Timing {
	return new(trimmedTiming(0, s.Buckets[:min(len(s.Buckets), len(TimingCounts{}))], s.Seconds))
}

// Add adds the counts of another series.
func (s *Series) Add(o *Series) {
	for i, n := range o.Classes {
		s.Classes[i] += n
	}
	sum := make([]uint64, max(len(s.Buckets), len(o.Buckets)))
	copy(sum, s.Buckets)
	for i, n := range o.Buckets {
		sum[i] += n
	}
	s.Buckets = sum
	s.Errors += o.Errors
	s.Seconds += o.Seconds
}

// subtract removes the counts of an earlier state.
func (s *Series) subtract(then *Series) {
	for i, n := range then.Classes {
		s.Classes[i] -= min(n, s.Classes[i])
	}
	s.Buckets = slices.Clone(s.Buckets)
	for i, n := range then.Buckets[:min(len(then.Buckets), len(s.Buckets))] {
		s.Buckets[i] -= min(n, s.Buckets[i])
	}
	s.Errors -= min(then.Errors, s.Errors)
	s.Seconds = max(0, s.Seconds-then.Seconds)
}

func (b Breakdown) find(name string) (int, bool) {
	return slices.BinarySearchFunc(b.Series, name, func(s Series, name string) int { return cmp.Compare(s.Name, name) })
}

// Since returns the counts that were added to b since the given earlier snapshot.
func (b Breakdown) Since(then Breakdown) (more []Series) {
	for _, s := range b.Series {
		if i, ok := then.find(s.Name); ok && then.Series[i].Began == s.Began {
			old := &then.Series[i]
			if s.Classes == old.Classes && s.Errors == old.Errors && s.Seconds == old.Seconds && slices.Equal(s.Buckets, old.Buckets) {
				continue
			}
			s.subtract(old)
		}
		more = append(more, s)
	}
	return more
}

// Plus returns a copy of b with the given series added. It overwrites the slice that it is given.
//
// The limit argument bounds the number of series, apart from the catch-all series Other. New names are added busiest
// first. At the limit, a new name replaces an idle series. If none is idle, the new name's requests are counted under
// Other. An active series is never removed, so its counters never decrease.
func (b Breakdown) Plus(more []Series, limit int, now time.Time) Breakdown {
	if len(more) == 0 {
		return b
	}
	b.Series = slices.Clone(b.Series)
	more = slices.DeleteFunc(more, func(s Series) bool { return b.add(&s, now) })
	slices.SortFunc(more, func(x, y Series) int { return cmp.Compare(y.Requests(), x.Requests()) })
	full := false
	for _, s := range more {
		if b.add(&s, now) {
			continue
		}
		if s.Name != Other {
			full = full || !b.makeRoom(limit, now)
			if full {
				s.Name = Other
			}
		}
		if i, ok := b.find(s.Name); !ok {
			b.Series = slices.Insert(b.Series, i, Series{Name: s.Name, Began: b.Total})
		}
		b.add(&s, now)
	}
	return b
}

// makeRoom reports whether one more name fits, removing an idle series if necessary.
func (b *Breakdown) makeRoom(limit int, now time.Time) bool {
	if _, ok := b.find(Other); ok {
		limit++
	}
	if len(b.Series) < limit {
		return true
	}
	i := slices.IndexFunc(b.Series, func(s Series) bool { return s.Name != Other && now.Sub(time.Unix(s.Used, 0)) >= seriesIdle })
	if i >= 0 {
		b.Series = slices.Delete(b.Series, i, i+1)
	}
	return i >= 0
}

// add adds counts to the series with their name. It returns false if there is none.
func (b *Breakdown) add(more *Series, now time.Time) bool {
	i, ok := b.find(more.Name)
	if ok {
		b.Series[i].Add(more)
		b.Series[i].Used = now.Unix()
		b.Total += more.Requests()
	}
	return ok
}

// Samples returns the series as counters of requests and of errors, and a histogram, with the given metric names. Each
// series' name goes in the given label.
func (b Breakdown) Samples(counter, errors, histogram Metric, label string) (all []Sample) {
	for _, s := range b.Series {
		for i, n := range s.Classes {
			if n > 0 {
				all = append(all, Sample{Name: counter, Labels: []string{label, s.Name, "code_class", CodeClasses[i]}, Value: float64(n)})
			}
		}
		all = append(all, Sample{Name: errors, Labels: []string{label, s.Name}, Value: float64(s.Errors)},
			s.Timing().Sample(histogram, label, s.Name))
	}
	return all
}
