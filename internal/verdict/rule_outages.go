package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// An outage is a place at which lost attempts have displaced served ones. The rule does not ask why they were lost, so it
// also finds the faults that nobody has listed. It needs three things at once:
//
//   - The place serves clearly less than in its worst recent minute, by more than its own fluctuation explains. A
//     stranger cannot cause that by adding traffic.
//   - More attempts are lost than usual, so the clients have not simply gone away.
//   - Visitors are affected: clients that used to be served now lose attempts, or fewer clients are served while new ones
//     fail. So a crawler that reaches missing pages, or leaves just as a botnet arrives, is no outage either.
//
// A quiet or bursty place needs more time for this evidence, so the rule tries windows from 10 s to 10 minutes.
// rule_outages_test.go has the simulations behind the constants, and docs/internals/status.md the reasons.

// KindOutage is the api.Problem.Kind of an outage.
const KindOutage = "outage"

const (
	stepsPerMinute = int(time.Minute / Step)
	usualSteps     = 15 * stepsPerMinute // the time before a window, which shows what is usual
	minUsualSteps  = 3                   // while the node's traffic is younger than usualSteps
	longestWindow  = 10 * stepsPerMinute
	longestPartial = 2 * stepsPerMinute // the longest window that shows the loss of only a part of the service
	keptSteps      = usualSteps + longestWindow

	minHarm      = 15 // attempts
	minHarmShare = 1.0 / 6
	// manyDisplaced is more than four clients can cause without being served in between.
	manyDisplaced = 4*stats.MaxCredit + 2
	// recoveryEvidence is how many attempts the outage would have lost in the time that shows its end.
	recoveryEvidence = 30
	maxOutage        = 24 * time.Hour

	// These limit the places in a History. A place takes up to 12 KiB.
	maxHostPlaces, maxOtherPlaces = 400, 400
	maxPlaceCauses                = 8
	maxPlaceRoutes                = 8
)

// windows lists the lengths of the windows, in steps.
var windows = [...]int{2, 3, 4, 6, 8, 10, 12, 18, 24, 36, 60, longestWindow}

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

// placeHistory holds the recent attempts at a route, a host or a listener.
type placeHistory struct {
	Place stats.Place // with only one of Route, Host and Listener
	Now   attempts    // the step in progress
	// Steps ends with the newest step, and omits those of outages. So an outage never becomes what is usual.
	Steps  []attempts
	Causes []weightedCause // of the recent first and displacing losses
	Routes []string        // for a host, the routes that have served it
	Outage *ongoingOutage
}

type weightedCause struct {
	Cause    stats.Cause
	Listener string
	Weight   float64
}

type ongoingOutage struct {
	Began         time.Time
	Change        string        // the change after which it began, or ""
	Cause         weightedCause // the most frequent one when it was found
	Harm          float64       // the share of its service that the place had lost then
	Usual, During totals        // per step: before the outage, and in the window that showed it
	Steps         []attempts    // the last steps of the outage, at most longestWindow
}

// advance ends the current step, and begins or ends an outage. age is the number of steps since the node served its first
// attempt, up to keptSteps. It returns the length of the window that shows a new outage, or 0.
func (p *placeHistory) advance(now time.Time, age int) (window int) {
	step := p.Now
	p.Now = attempts{}
	for i := range p.Causes {
		p.Causes[i].Weight *= 0.6
	}
	if o := p.Outage; o != nil {
		o.Steps = last(append(o.Steps, step), longestWindow)
		if n := o.recovery(); n > 0 {
			p.Outage, p.Steps = nil, last(append(p.Steps, last(o.Steps, n)...), keptSteps)
		} else if now.Sub(o.Began) >= maxOutage {
			p.Outage, p.Steps = nil, nil // this is the new normal
		}
		return 0
	}
	p.Steps = last(append(p.Steps, step), keptSteps)
	if step[nLost] == 0 || len(p.Causes) == 0 {
		return 0
	}
	// The place had no attempts before its first step. Without these zeros, a crawler that turns into a scanner could
	// raise an outage at a site that nobody else visits.
	steps := last(p.Steps, age)
	if len(steps) < age {
		steps = append(make([]attempts, age-len(steps), age), steps...)
	}
	var served [keptSteps + 1]uint64 // in the first i steps
	var sum uint64
	for i := range steps {
		sum += uint64(steps[i][nServed])
		served[i+1] = sum
	}
	for _, n := range windows {
		start := len(steps) - n
		if start < minUsualSteps || n > longestPartial && start < n {
			break
		}
		from := max(start-usualSteps, 0)
		usual, got := float64(served[start]-served[from])/float64(start-from)*float64(n), float64(served[len(steps)]-served[start])
		// In a long window, a crowd's departure and a botnet's arrival can meet by chance. So it shows only a total loss.
		if usual-got < max(minHarm, usual/8) || n > longestPartial && got > usual/20 {
			continue
		}
		before := steps[:start]
		if o := outageIn(steps[len(before):], last(before, usualSteps)); o != nil && o.recovery() == 0 {
			o.Began, o.Cause = now.Add(-time.Duration(n)*Step), slices.MaxFunc(p.Causes, byWeight)
			p.Outage, p.Steps = o, before
			return n
		}
	}
	return 0
}

// last returns the last n elements, or all if there are fewer.
func last(steps []attempts, n int) []attempts { return steps[max(len(steps)-n, 0):] }

// outageIn returns the outage that a window shows in comparison with the steps before it, or nil.
func outageIn(window, before []attempts) *ongoingOutage {
	c := comparison{window: window, before: before, got: sumOf(window)}
	if c.got[nLost] < minHarm || c.got[nFirstLosses]+c.got[nDisplacing] < minHarm/2 {
		return nil
	}
	c.usual = sumOf(before).per(len(before))
	justBefore := last(before, len(window))
	c.recent = sumOf(justBefore).per(len(justBefore))
	lost := c.got[nLost] - float64(len(window))*min(c.usual[nLost], c.recent[nLost]) // a scanner that has left must not hide an outage
	if lost < minHarm/2 {
		return nil
	}
	expected := c.expected(nServed)
	fall := expected - c.got[nServed]
	// A browser that gets no page requests no images, so a total outage may lose far fewer attempts than it used to serve.
	if fall < minHarm || lost < min(fall/2, max(c.got[nServed], minHarm)) {
		return nil
	}
	displaced, clientsGone := c.rise(nDisplacing, 4), c.clearFall(nClients)
	servesNobody := sumOf(last(window, 2))[nServed] <= 2*c.usual[nServed]/50
	hitsRegulars := displaced >= max(manyDisplaced, min(fall, c.got[nServed])/4) || servesNobody && displaced >= stats.MaxCredit/2
	newcomers := c.rise(nFirstLosses, 4)
	if missing := max(float64(len(window))*c.usual[nClients]-c.got[nClients], 0); newcomers > 1.5*missing+3*math.Sqrt(missing) {
		newcomers = 0 // they far outnumber the missing visitors, so they are a botnet
	}
	hitsNewcomers := clientsGone > 0 && displaced+newcomers >= min(clientsGone/4, manyDisplaced)
	// If the regulars' losses match a sudden fall, they explain it better than chance does, and a smaller fall suffices.
	matched := min(displaced, c.rise(nLost, 0))
	isMatched := len(window) <= stepsPerMinute && matched >= max(manyDisplaced, expected/4) && matched <= 2*fall &&
		fall >= 2.5*c.chance(nServed, expected)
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
	if chance := c.chance(which, expected); fall >= max(4*chance, minHarmShare*expected+3*chance) {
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
	if sumOf(quarter)[which]-float64(len(quarter))*usual < rise/10 {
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
		return now.share(which) <= o.Usual.share(which)+max(o.During.share(which)-o.Usual.share(which), 0)/4
	}
	servesAsBefore := func(n int) bool { return sumOf(last(o.Steps, n))[nServed] >= float64(n)*o.Usual[nServed]*(1-o.Harm/4) }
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

// isIdle reports whether the place has too little traffic ever to be judged, and none in the last two minutes.
func (p *placeHistory) isIdle() bool {
	return p.Outage == nil && sumOf(last(p.Steps, 2*stepsPerMinute))[nServed] == 0 && sumOf(p.Steps)[nServed] < minHarm
}

// addAttempts counts what the workers have counted between two readings.
func (h *History) addAttempts(now, then []stats.Attempts) {
	earlier := make(map[uint64]*stats.Attempts, len(then))
	for i := range then {
		earlier[then[i].ID] = &then[i]
	}
	for _, a := range now {
		if e := earlier[a.ID]; e != nil {
			a.Served, a.Lost = a.Served-min(a.Served, e.Served), a.Lost-min(a.Lost, e.Lost)
			a.Clients, a.FirstLosses = a.Clients-min(a.Clients, e.Clients), a.FirstLosses-min(a.FirstLosses, e.FirstLosses)
			a.Displacing -= min(a.Displacing, e.Displacing)
		}
		h.addAt(stats.Place{Kind: a.Kind, Listener: a.Listener}, &a)
		if a.Route != "" {
			h.addAt(stats.Place{Kind: a.Kind, Route: a.Route}, &a)
		}
		if a.Host != "" {
			h.addAt(stats.Place{Kind: a.Kind, Host: a.Host}, &a)
		}
		if route := h.Routes[a.Route]; route != nil && !a.Cause.Rejected && a.Cause.Reason != lb.ClientAbort { // see deniesService
			route.Displacing.add(a.Displacing)
		}
	}
}

func (h *History) addAt(at stats.Place, a *stats.Attempts) {
	p := h.place(at, a.Served > 0)
	if p == nil {
		return
	}
	for i, n := range [...]uint64{nServed: a.Served, nLost: a.Lost, nClients: a.Clients, nFirstLosses: a.FirstLosses, nDisplacing: a.Displacing} {
		p.Now[i] = uint32(min(uint64(p.Now[i])+min(n, math.MaxUint32), math.MaxUint32))
	}
	if at.Host != "" && a.Route != "" && a.Served > 0 && len(p.Routes) < maxPlaceRoutes && !slices.Contains(p.Routes, a.Route) {
		p.Routes = append(p.Routes, a.Route)
	}
	if n := a.FirstLosses + a.Displacing; n > 0 {
		cause := a.Cause
		cause.Route = a.Route
		p.blame(weightedCause{cause, a.Listener, float64(n)})
	}
}

// place returns the history of a place, or nil if it has none. Only a served attempt creates one.
func (h *History) place(at stats.Place, isServed bool) *placeHistory {
	all, limit := h.Places, maxOtherPlaces
	if at.Host != "" {
		all, limit = h.Hosts, maxHostPlaces
	}
	key := string(at.Kind) + " " + subjectOf(at)
	if all[key] == nil && isServed && len(all) < limit {
		all[key] = &placeHistory{Place: at}
	}
	return all[key]
}

func byWeight(a, b weightedCause) int { return cmp.Compare(a.Weight, b.Weight) }

// blame adds to the weight of a cause. In a full list, a new cause replaces the lightest one.
func (p *placeHistory) blame(more weightedCause) {
	if i := slices.IndexFunc(p.Causes, func(c weightedCause) bool { return c.Cause == more.Cause }); i >= 0 {
		p.Causes[i].Weight += more.Weight
		return
	}
	if len(p.Causes) == maxPlaceCauses {
		slices.SortFunc(p.Causes, byWeight)
		p.Causes = slices.Delete(p.Causes, 0, 1)
	}
	p.Causes = append(p.Causes, more)
}

// advancePlaces ends the current step at all places. Steps that the supervisor has missed are left out, because zeros in
// their place would hide outages for the next quarter of an hour.
func (h *History) advancePlaces(now time.Time) {
	for _, all := range []map[string]*placeHistory{h.Places, h.Hosts} {
		for key, p := range all {
			if n := p.advance(now, h.Age); n > 0 {
				p.Outage.Change = h.changeBetween(n/2, n+1)
			}
			if p.isIdle() {
				delete(all, key)
			}
		}
	}
	// The first step with traffic is incomplete, so the age leaves it out.
	if h.Age > 0 || len(h.Places) > 0 {
		h.Age = min(h.Age+1, keptSteps)
	}
}

// changeBetween returns the text of the newest change whose age in steps is within a range, or "".
func (h *History) changeBetween(newest, oldest int) string {
	if i := slices.IndexFunc(h.Changes, func(c Change) bool { return newest <= c.Step && c.Step <= oldest }); i >= 0 {
		return h.Changes[i].Text
	}
	return ""
}

// Configured forgets the places that the operator has closed on purpose: routes that are gone, or now use respond or
// redirect, hosts that have got such a route, and listeners that are gone. That ends their outages. The hosts and
// listeners of a closed route begin a new history, because its visitors will now fail there. That includes their
// handshakes, because a site's certificate often goes with it.
func (h *History) Configured(c *config.Config) {
	closed := map[string]bool{}
	for _, p := range h.Places {
		if p.Place.Route != "" {
			closed[p.Place.Route] = true
		}
	}
	for _, r := range c.Routes {
		if r.Respond == nil && r.Redirect == nil {
			delete(closed, r.Label())
		}
	}
	maps.DeleteFunc(h.Places, func(_ string, p *placeHistory) bool {
		if at := p.Place; at.Listener != "" {
			return c.Listener(at.Listener) == nil || at.Kind != stats.ConnectionAttempts && len(closed) > 0
		}
		return closed[p.Place.Route]
	})
	hosts := closedHosts(c)
	for _, p := range h.Hosts {
		if slices.ContainsFunc(p.Routes, func(route string) bool { return closed[route] }) {
			hosts[p.Place.Host] = true
		}
	}
	maps.DeleteFunc(h.Hosts, func(_ string, p *placeHistory) bool { return hosts[p.Place.Host] })
}

// closedHosts returns the hosts whose first route sends all their requests to respond or redirect.
func closedHosts(c *config.Config) map[string]bool {
	closed, always := map[string]bool{}, config.MatchKey(config.Match{})
	for _, r := range slices.Backward(c.Routes) {
		for _, host := range r.Match.Host {
			others := r.Match
			others.Host = nil
			closed[strings.ToLower(host)] = (r.Respond != nil || r.Redirect != nil) && config.MatchKey(others) == always
		}
	}
	return closed
}

// ForgetPlaces ends all outages, and forgets what is usual. Call it while the node takes no traffic, because it would
// never see service return.
func (h *History) ForgetPlaces() {
	h.Places, h.Hosts, h.Age = map[string]*placeHistory{}, map[string]*placeHistory{}, 0
}

// Outage describes an outage at one place. The counts are those of its last minute.
type Outage struct {
	Place    stats.Place   `json:"place"`
	Lasted   time.Duration `json:"lasted"`
	Period   time.Duration `json:"period"`
	Served   float64       `json:"served"`
	Lost     float64       `json:"lost"`
	Usual    float64       `json:"usual"` // served attempts in such a period before the outage
	Cause    stats.Cause   `json:"cause"` // the most frequent one at its start
	Listener string        `json:"listener"`
	Routes   []string      `json:"routes,omitempty"` // for a host, the routes that used to serve it
	Change   string        `json:"change,omitempty"`
}

func (h *History) outages() (all []Outage) {
	for _, places := range []map[string]*placeHistory{h.Places, h.Hosts} {
		for _, p := range places {
			if o := p.Outage; o != nil {
				steps := last(o.Steps, stepsPerMinute)
				t := sumOf(steps)
				all = append(all, Outage{Place: p.Place, Lasted: h.last.time.Sub(o.Began), Period: time.Duration(len(steps)) * Step,
					Served: t[nServed], Lost: t[nLost], Usual: o.Usual[nServed] * float64(len(steps)),
					Cause: o.Cause.Cause, Listener: o.Cause.Listener, Routes: slices.Clone(p.Routes), Change: o.Change})
			}
		}
	}
	return all
}

// addOutages adds another node's outages to a list, and sums those at the same place.
func addOutages(all, more []Outage) []Outage {
	for _, o := range more {
		i := slices.IndexFunc(all, func(other Outage) bool { return other.Place == o.Place })
		if i < 0 {
			all = append(all, o)
			continue
		}
		sum := &all[i]
		sum.Served, sum.Lost, sum.Usual = sum.Served+o.Served, sum.Lost+o.Lost, sum.Usual+o.Usual
		sum.Lasted, sum.Period, sum.Change = max(sum.Lasted, o.Lasted), max(sum.Period, o.Period), cmp.Or(sum.Change, o.Change)
	}
	return all
}

func subjectOf(at stats.Place) string {
	switch {
	case at.Route != "":
		return routeSubject(at.Route)
	case at.Host != "":
		return "host " + at.Host
	}
	return "listener " + at.Listener
}

// rank orders the places of one fault by how much they tell an operator. A request's route says most, but a handshake has
// none, and its listener covers many hosts with one line.
func rank(at stats.Place) int {
	switch {
	case at.Route != "", at.Listener != "" && at.Kind != stats.RequestAttempts:
		return 0
	case at.Host != "":
		return 1
	}
	return 2
}

func (r *Report) outages() (all []api.Problem) {
	firstWith := map[stats.Cause]string{}
	for _, o := range slices.SortedFunc(slices.Values(r.Outages), func(a, b Outage) int {
		return cmp.Or(cmp.Compare(rank(a.Place), rank(b.Place)), cmp.Compare(subjectOf(a.Place), subjectOf(b.Place)))
	}) {
		if o.Place.Route == "" && slices.ContainsFunc(r.Outages, func(of Outage) bool { return of.explains(&o) }) {
			continue
		}
		p := api.Problem{Subject: subjectOf(o.Place), Kind: KindOutage, Pages: true, Listener: o.Listener, Pool: o.Cause.Pool,
			Text: o.describe() + since(o.Change), Do: "lbctl why listener " + o.Listener, PartOf: r.causesOf(&o)}
		if o.Cause.Route != "" {
			p.Do = whyRoute(o.Cause.Route)
		}
		if o.Cause.Status/100 == 3 {
			p.Do = "`curl -IL URL` shows where the redirects lead; if they are intended, let the route `redirect`"
		}
		cause := o.Cause
		if cause.Reason != "" { // an application's own errors may have a different cause on each route
			cause.Route = ""
		}
		firstWith[cause] = cmp.Or(firstWith[cause], p.Subject)
		p.PartOf = append(p.PartOf, firstWith[cause])
		all = append(all, p)
	}
	return all
}

// explains reports whether an outage of a host or listener would only repeat this one.
func (o *Outage) explains(wider *Outage) bool {
	areRequests := o.Place.Kind == stats.RequestAttempts && wider.Place.Kind == stats.RequestAttempts
	return areRequests && rank(o.Place) < rank(wider.Place) && (o.Cause == wider.Cause || o.Listener == wider.Place.Listener)
}

// causesOf returns the subjects whose problems would explain an outage.
func (r *Report) causesOf(o *Outage) []string {
	subjects := []string{subjectOf(o.Place)}
	if o.Place.Route == "" && o.Place.Kind == stats.RequestAttempts {
		for _, route := range append([]string{cmp.Or(o.Cause.Route, stats.NoRoute)}, o.Routes...) {
			subjects = append(subjects, routeSubject(route))
		}
	}
	if pool := o.Cause.Pool; pool != "" {
		for _, id := range r.Long.backendIDs() {
			if id.Pool == pool && r.rejectsAlone(id) != nil {
				subjects = append(subjects, "backend "+id.String())
			}
		}
		subjects = append(subjects, "pool "+pool)
	}
	return subjects
}

func (o *Outage) describe() string {
	text := fmt.Sprintf("has had an outage for %s: ", o.Lasted.Round(time.Second))
	if o.Served+o.Lost == 0 {
		return text + fmt.Sprintf("there were no %s in the last %s; at first, the lost ones mostly %s", o.Place.Kind, o.Period, o.fate())
	}
	return text + fmt.Sprintf("%.0f of %.0f %s were served in the last %s, instead of %.0f; at first, the lost ones mostly %s",
		o.Served, o.Served+o.Lost, o.Place.Kind, o.Period, o.Usual, o.fate())
}

// fate says what happens to the lost attempts.
func (o *Outage) fate() string {
	c := o.Cause
	text := "got " + c.String()
	switch {
	case o.Place.Kind == stats.HandshakeAttempts:
		return "failed with " + string(c.Reason)
	case c.Status == 101:
		text = "were WebSockets that closed within a second in pool " + c.Pool
	case c.Status == 0 && c.Reason == lb.ClientAbort && c.Pool != "":
		text = "got no response from pool " + c.Pool + " before their clients gave up"
	case c.Reason == lb.ClientAbort && c.Status/100 == 2:
		text = "got only a part of their response from pool " + c.Pool + " before their clients gave up"
	case c.Status == 0 && c.Reason == "":
		text = "were closed without a byte from pool " + c.Pool
	}
	if o.Place.Route == "" && c.Route != "" {
		text += " on " + routeSubject(c.Route)
	}
	return text
}
