package balance

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Policy is the outlier policy of a pool. The n-th ejection of a backend in a row lasts n
// times FirstEjection, at most ten times.
type Policy struct {
	Interval      time.Duration // after each such time without an ejection, the count falls by one
	FirstEjection time.Duration
	MaxEjected    float64 // share of the backends that may be ejected at once, 0 to 1
}

// maxEjectionFactor limits the length of an ejection to a multiple of the first one.
const maxEjectionFactor = 10

// Outliers decides which backends of one pool are ejected. It is a state machine without a
// clock or a goroutine: call Update when a backend begins to fail, and at the time that
// NextUpdate returns. The zero value has no backends. Calls must not overlap.
type Outliers struct {
	policy     Policy
	backends   map[string]*outlier
	nextUpdate time.Time // zero: none is due
}

// outlier is the state of one backend.
type outlier struct {
	ejected   bool
	since     time.Time // last time that ejected changed
	until     time.Time // end of the ejection; or when ejections falls by one
	ejections int       // in a row
}

// Ejection describes an ejected backend.
type Ejection struct {
	Name         string
	Since, Until time.Time
	Times        int // ejections in a row, with this one
}

// Configure sets the policy and the names of the backends. Backends that stay keep their
// ejections.
func (o *Outliers) Configure(p Policy, names []string) {
	old := o.backends
	o.policy, o.backends = p, map[string]*outlier{}
	for _, name := range names {
		o.backends[name] = cmp.Or(old[name], new(outlier))
	}
}

// Update ejects failing backends and ends the ejections whose time is over. It returns the
// sorted names of both. At most Policy.MaxEjected of the backends are ejected at once, but
// one of several always can be. If more of them fail, another Update is due after
// Policy.Interval.
func (o *Outliers) Update(now time.Time, failing func(name string) bool) (ejected, restored []string) {
	names := slices.Sorted(maps.Keys(o.backends))
	count := 0
	for _, name := range names {
		if b := o.backends[name]; b.ejected && now.Before(b.until) {
			count++
		} else if b.ejected {
			*b = outlier{since: now, until: now.Add(o.policy.Interval), ejections: b.ejections}
			restored = append(restored, name)
		} else {
			b.forgive(now, o.policy.Interval)
		}
	}
	waiting := false
	for _, name := range names {
		b := o.backends[name]
		if b.ejected || slices.Contains(restored, name) || !failing(name) {
			continue // the failures of a restored backend are older than its ejection
		}
		if count >= o.maxEjected() {
			waiting = true
			continue
		}
		b.eject(now, o.policy.FirstEjection)
		ejected = append(ejected, name)
		count++
	}
	o.schedule(now, waiting)
	return ejected, restored
}

// maxEjected returns how many backends may be ejected at once. A single backend is ejected
// only if the policy allows all.
func (o *Outliers) maxEjected() int {
	n := len(o.backends)
	if n < 2 && o.policy.MaxEjected < 1 || o.policy.MaxEjected == 0 {
		return 0
	}
	return max(1, int(o.policy.MaxEjected*float64(n)+1e-9))
}

func (b *outlier) eject(now time.Time, first time.Duration) {
	b.ejections = min(b.ejections+1, maxEjectionFactor)
	b.ejected, b.since, b.until = true, now, now.Add(time.Duration(b.ejections)*first)
}

// forgive reduces the count of ejections by one for each interval without a new one.
func (b *outlier) forgive(now time.Time, interval time.Duration) {
	for b.ejections > 0 && !now.Before(b.until) {
		b.ejections--
		b.until = b.until.Add(interval)
	}
}

// schedule sets the time of the next update. waiting: a failing backend could not be
// ejected.
func (o *Outliers) schedule(now time.Time, waiting bool) {
	o.nextUpdate = time.Time{}
	if waiting {
		o.nextUpdate = now.Add(o.policy.Interval)
	}
	for _, b := range o.backends {
		if (b.ejected || b.ejections > 0) && (o.nextUpdate.IsZero() || b.until.Before(o.nextUpdate)) {
			o.nextUpdate = b.until
		}
	}
}

// NextUpdate returns when the next Update is due, even if no other backend fails. Zero:
// none is.
func (o *Outliers) NextUpdate() time.Time { return o.nextUpdate }

// Ejected lists the ejected backends, sorted by name.
func (o *Outliers) Ejected() []Ejection {
	var out []Ejection
	for _, name := range slices.Sorted(maps.Keys(o.backends)) {
		if b := o.backends[name]; b.ejected {
			out = append(out, Ejection{name, b.since, b.until, b.ejections})
		}
	}
	return out
}
