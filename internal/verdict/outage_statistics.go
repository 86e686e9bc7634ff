package verdict

import (
	"math"
	"slices"

	"github.com/cirque-lb/lb/internal/stats"
)

// These say how much harm makes an outage.
const (
	minHarm      = 15          // attempts
	minLosses    = minHarm / 2 // attempts that visitors have lost, and that are lost beyond the usual ones
	minHarmShare = 1.0 / 6     // of the expected count, beyond what chance explains
	// manyDisplaced is more than four clients can cause without being served in between.
	manyDisplaced = 4*stats.MaxCredit + 2
	fewDisplaced  = stats.MaxCredit / 2 // suffices if nobody is served

	minLostShare    = 1.0 / 2  // of the fall, which lost attempts must account for
	minVisitorShare = 1.0 / 4  // of the fall or of the missing clients, which the losses of visitors must account for
	nobodyShare     = 1.0 / 50 // of the usual rate; a place that serves less serves nobody
	// Newcomers are a botnet if they exceed the missing visitors by this factor, and by more than chance.
	botnetFactor = 1.5
	// The losses of regulars match a fall if they are this share of the expected count, and at most this multiple of the fall.
	minMatchedShare, maxMatchedFactor = 1.0 / 4, 2
	// A rise began with its window if the first quarter of the window has this share of it.
	minEarlyShare = 1.0 / 10
)

// These say how many standard deviations rule out chance.
const (
	clearDeviations   = 4   // for a rise or a fall on its own
	marginDeviations  = 3   // on top of another limit
	matchedDeviations = 2.5 // for a fall that the losses of regulars match
)

// These say when an outage is over.
const (
	// recoveryEvidence is how many attempts the outage would have lost in the time that shows its end.
	recoveryEvidence = 30
	remainingHarm    = 1.0 / 4 // the share of the outage's harm that may remain
)

// outageIn returns the outage that a window shows in comparison with the steps before it, or nil.
func outageIn(window, before []attempts) *ongoingOutage {
	c := comparison{window: window, before: before, got: sumOf(window)}
	if c.got[nLost] < minHarm || c.got[nFirstLosses]+c.got[nDisplacing] < minLosses {
		return nil
	}
	c.usual = sumOf(before).per(len(before))
	justBefore := last(before, len(window))
	c.recent = sumOf(justBefore).per(len(justBefore))
	lost := c.got[nLost] - float64(len(window))*min(c.usual[nLost], c.recent[nLost]) // a scanner that has left must not hide an outage
	if lost < minLosses {
		return nil
	}
	expected := c.expected(nServed)
	fall := expected - c.got[nServed]
	// A browser that gets no page requests no images, so a total outage may lose far fewer attempts than it used to serve.
	if fall < minHarm || lost < min(minLostShare*fall, max(c.got[nServed], minHarm)) {
		return nil
	}
	displaced, clientsGone := c.rise(nDisplacing, clearDeviations), c.clearFall(nClients)
	servesNobody := sumOf(last(window, 2))[nServed] <= 2*nobodyShare*c.usual[nServed]
	hitsRegulars := displaced >= max(manyDisplaced, minVisitorShare*min(fall, c.got[nServed])) || servesNobody && displaced >= fewDisplaced
	newcomers := c.rise(nFirstLosses, clearDeviations)
	missing := max(float64(len(window))*c.usual[nClients]-c.got[nClients], 0)
	if newcomers > botnetFactor*missing+marginDeviations*math.Sqrt(missing) {
		newcomers = 0
	}
	hitsNewcomers := clientsGone > 0 && displaced+newcomers >= min(minVisitorShare*clientsGone, manyDisplaced)
	// If the regulars' losses match a sudden fall, they explain it better than chance does, and a smaller fall suffices.
	matched := min(displaced, c.rise(nLost, 0))
	isMatched := len(window) <= stepsPerMinute && matched >= max(manyDisplaced, minMatchedShare*expected) &&
		matched <= maxMatchedFactor*fall && fall >= matchedDeviations*c.chance(nServed, expected)
	if isClear := c.clearFall(nServed) > 0 && (hitsRegulars || hitsNewcomers); !isClear && !isMatched {
		return nil
	}
	return &ongoingOutage{Harm: fall / expected, Usual: c.usual, During: c.got.per(len(window)), Steps: slices.Clone(window)}
}

// A comparison holds a window with the sum of its steps, and the steps before it with their mean.
type comparison struct {
	window, before []attempts
	got, usual     totals
	recent         totals // the mean of as many steps as the window has, just before it
}

// expected returns what a count would be at the rate of the worst period before the window.
func (c *comparison) expected(which int) float64 {
	n := len(c.window)
	length := min(max(n, stepsPerMinute), len(c.before)/3)
	return slices.Min(blocks(c.before, which, length)) / float64(length) * float64(n)
}

// chance returns the standard deviation of a count with this expected value.
func (c *comparison) chance(which int, expected float64) float64 {
	return math.Sqrt(expected * dispersion(c.before, which, len(c.window)))
}

// clearFall returns how much less a count is than expected, or 0 if chance or a slow trend can explain that.
func (c *comparison) clearFall(which int) float64 {
	expected := c.expected(which)
	fall := expected - c.got[which]
	if fall < minHarm {
		return 0
	}
	if chance := c.chance(which, expected); fall >= max(clearDeviations*chance, minHarmShare*expected+marginDeviations*chance) {
		return fall
	}
	return 0
}

// rise returns how much more a count is than usual. It returns 0 unless the rise exceeds this many standard deviations,
// and began with the window. Losses that began earlier or later have another cause than a fall in this window.
func (c *comparison) rise(which int, deviations float64) float64 {
	n := len(c.window)
	if c.got[which] <= float64(n)*c.usual[which] {
		return 0
	}
	usual := max(c.usual[which], c.recent[which])
	quarter := c.window[:max(n/4, 1)]
	rise := c.got[which] - float64(n)*usual
	if sumOf(quarter)[which]-float64(len(quarter))*usual < minEarlyShare*rise {
		return 0
	}
	// Twice the square root of a Poisson count has a variance of 1, even if the count is small (Bartlett, 1936).
	variance := dispersion(c.before, which, n) * (1 + float64(n)/float64(len(c.before))) // the usual rate is only an estimate too
	if 2*(math.Sqrt(c.got[which])-math.Sqrt(float64(n)*usual)) < deviations*math.Sqrt(variance) {
		return 0
	}
	return rise
}

// blocks adds up one of the counts in consecutive periods of the given length, newest first. It omits an incomplete period.
func blocks(steps []attempts, which, length int) []float64 {
	sums := make([]float64, 0, len(steps)/length)
	for end := len(steps); end >= length; end -= length {
		var sum int64
		for i := end - length; i < end; i++ {
			sum += int64(steps[i][which])
		}
		sums = append(sums, float64(sum))
	}
	return sums
}

// dispersion estimates a count's variance divided by its mean. That is 1 for independent arrivals, and 20 if each visitor
// makes 20 requests. It uses the differences between successive periods (von Neumann, 1941), which a slow trend does not
// inflate. Visits that last longer than a step show only in longer periods, so it also tries those of about a window.
func dispersion(steps []attempts, which, window int) float64 {
	const minPeriods = 8
	most := 1.0
	if which == nServed {
		most = 0.25 // programs may send their requests more regularly than visitors arrive
	}
	for _, length := range []int{1, max(min(window, len(steps)/minPeriods), 1)} {
		sums := blocks(steps, which, length)
		var squares, total float64
		for i := 1; i < len(sums); i++ {
			squares += (sums[i] - sums[i-1]) * (sums[i] - sums[i-1])
			total += sums[i] + sums[i-1]
		}
		most = max(most, squares/max(total, 1))
	}
	return most
}

// recovery returns the number of recent steps that show that service has returned, or 0. The losses must be back within a
// quarter of the way from their usual share to that of the outage. A scanner may keep their share up, so it also suffices
// that the visitors' losses are back, and the place serves at its usual rate or loses no more attempts than it used to.
// If too few clients are left to give enough evidence, those of the longest window decide.
//
// Behind a proxy, a scanner's losses look like those of visitors, so a minute at the usual rate ends a young outage too.
// Later that rate proves nothing, since nights have less traffic and days more.
func (o *ongoingOutage) recovery() int {
	isBack := func(now totals, which int) bool {
		return now.share(which) <= o.Usual.share(which)+remainingHarm*max(o.During.share(which)-o.Usual.share(which), 0)
	}
	servesAsBefore := func(n int) bool {
		return sumOf(last(o.Steps, n))[nServed] >= float64(n)*o.Usual[nServed]*(1-remainingHarm*o.Harm)
	}
	var now totals
	for n := 1; n <= len(o.Steps); n++ {
		for i, count := range o.Steps[len(o.Steps)-n] {
			now[i] += float64(count)
		}
		if hasEvidence := now[nServed]*o.Harm >= recoveryEvidence || n == longestWindow && now[nServed] > 0; n < 2 || !hasEvidence {
			continue
		}
		if isBack(now, nDisplacing) && (isBack(now, nLost) || servesAsBefore(n) || now[nLost] <= float64(n)*o.Usual[nLost]) {
			return n
		}
		if n := max(n, stepsPerMinute); n <= len(o.Steps) && len(o.Steps) < longestWindow && servesAsBefore(n) {
			return n
		}
		break
	}
	return 0
}

// attempts holds the counts of stats.Attempts for one step, indexed by the constants below.
type attempts [5]uint32

const (
	nServed = iota
	nLost
	nClients
	nFirstLosses
	nDisplacing
)

// totals is the sum of some steps.
type totals [len(attempts{})]float64

// sumOf takes most of the rule's time, so it keeps its sums in variables, which the compiler puts in registers.
func sumOf(steps []attempts) totals {
	var served, lost, clients, firstLosses, displacing int64
	for i := range steps {
		s := &steps[i]
		served, lost, clients = served+int64(s[nServed]), lost+int64(s[nLost]), clients+int64(s[nClients])
		firstLosses, displacing = firstLosses+int64(s[nFirstLosses]), displacing+int64(s[nDisplacing])
	}
	return totals{nServed: float64(served), nLost: float64(lost), nClients: float64(clients),
		nFirstLosses: float64(firstLosses), nDisplacing: float64(displacing)}
}

func (t totals) per(steps int) totals {
	for i := range t {
		t[i] /= float64(steps)
	}
	return t
}

func (t totals) share(which int) float64 { return t[which] / max(t[nServed]+t[which], 1) }

// last returns the last n elements, or all if there are fewer.
func last(steps []attempts, n int) []attempts { return steps[max(len(steps)-n, 0):] }
