package verdict

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// paging reports whether the place's outage should wake somebody, and which cause to name.
func (p *placeHistory) paging() (cause weightedCause, pages bool) {
	o := p.Outage
	if o.MayBeInvented {
		return o.Cause, false
	}
	for later := o; later != nil; later = later.worse() {
		if later.pages() {
			return later.Cause, true
		}
	}
	// A site that is gone or has moved serves nobody, so its service cannot fall again. Only the causes show a fault there.
	if !o.IsPartial && len(p.Causes) > 0 {
		heaviest := slices.MaxFunc(p.Causes, byWeight)
		if c := heaviest.Cause; heaviest.Weight >= minLosses && (!c.Rejected || c.Reason == stats.RedirectLoop) {
			return heaviest, true
		}
	}
	return o.Cause, false
}

// pages reports whether an outage's own cause should wake somebody. An answer that is given on purpose pages only if the
// place serves almost nothing, and never if it says that a site is gone or has moved, or leads visitors to HTTPS.
func (o *ongoingOutage) pages() bool {
	c := o.Cause.Cause
	return !isOnPurpose(c) || !o.IsPartial && c.Reason != stats.Moved && c.Status != 410 && !o.IsFollowed
}

// mayBeInvented reports whether a stranger could have staged a place's new outage. A route for all hosts or for a wildcard
// serves any name, and the only client of such a name decides alone what is usual there and what fails. A real site with one
// caller looks the same, so the outage is still reported, and pages if a route names the host.
func (h *History) mayBeInvented(p *placeHistory) bool {
	at := p.Place
	return at.Host != "" && at.Kind != stats.ConnectionAttempts && !h.namedHosts[at.Host] && p.Callers != stats.SeveralCallers
}

// minFollowedShare is the share of the redirects for which a host must serve a request. A loop loses about 20 for each visit.
const minFollowedShare = 1.0 / 2

// markFollowed finds the redirects to HTTPS that work, among the causes of outages. A host's counts cover all listeners and
// routes, so they show whether its visitors arrive, at once or after a repair. The mark stays, because only bots may be left
// at night. If the redirect later becomes a loop, the host has its own outage.
func (h *History) markFollowed() {
	var hostsOf map[string][]*placeHistory
	for _, p := range h.Places {
		for o := p.Outage; o != nil; o = o.worse() {
			if o.Cause.Cause.Reason != stats.ToHTTPS || o.IsFollowed {
				continue
			}
			if hostsOf == nil {
				hostsOf = h.hostsByRoute()
			}
			o.IsFollowed = servesRedirected(hostsOf[o.Cause.Cause.Route], min(len(o.Steps), stepsPerMinute))
		}
	}
}

// servesRedirected reports whether hosts have served enough requests for their redirects in the last n steps.
func servesRedirected(hosts []*placeHistory, n int) bool {
	var served, lost float64
	for _, host := range hosts {
		if host.Outage != nil {
			lost += sumOf(last(host.Outage.Steps, n))[nLost]
			continue
		}
		t := sumOf(last(host.Steps, n))
		served, lost = served+t[nServed], lost+t[nLost]
	}
	return served > 0 && served >= minFollowedShare*lost
}

// isOnPurpose reports whether a cause is a backend's 3xx or 4xx, for example for a customer who has spent a quota. Any other
// reason, such as a redirect loop, is a fault.
func isOnPurpose(c stats.Cause) bool {
	return c.Reason == stats.Moved || c.Reason == stats.ToHTTPS ||
		c.Pool != "" && c.Reason == "" && (c.Status/100 == 3 || c.Status/100 == 4 || c.GRPC != 0 && c.Rejected)
}

// beginWatch lets the rule judge the service that a new outage has left, so that a harmless outage hides no real one. That
// history omits the visitors whom the outage's own cause hits.
func (o *ongoingOutage) beginWatch() {
	if !isOnPurpose(o.Cause.Cause) {
		return
	}
	o.Since = &placeHistory{Steps: slices.Clone(o.Steps)}
	for i := range o.Since.Steps {
		step := &o.Since.Steps[i]
		step[nFirstLosses], step[nDisplacing] = uint32(o.Usual[nFirstLosses]), uint32(o.Usual[nDisplacing])
	}
}

// advanceWatch ends the current step of the history that beginWatch has made.
func (o *ongoingOutage) advanceWatch(now time.Time) {
	if o.Since == nil {
		o.beginWatch()
		return
	}
	o.Since.advance(now, min(len(o.Since.Steps)+1, keptSteps))
	if second := o.worse(); second != nil && second.worse() != nil { // keep only the first and the last, to bound the memory
		o.Since = second.Since
	}
}

// worse returns the outage that has begun during this one, or nil.
func (o *ongoingOutage) worse() *ongoingOutage {
	if o.Since == nil {
		return nil
	}
	return o.Since.Outage
}

const (
	extentSteps = stepsPerMinute / 2 // the time that shows how much a place still serves
	// partialShare is the share of its usual rate at which a place serves a part of its clients again. It is above
	// almostNoneShare, so that chance does not switch the alert on and off.
	partialShare = 2 * almostNoneShare
)

// updateExtent decides whether the place still serves a part of its clients.
//
// An old outage becomes total only by a sudden fall. Otherwise the forgotten tabs that get a 401 would page at night, when
// all other visitors have left.
func (o *ongoingOutage) updateExtent() {
	recent := last(o.Steps, extentSteps)
	rate, earlier := sumOf(recent).per(len(recent))[nServed], o.Usual[nServed]
	isEvident := true
	if len(o.Steps) == longestWindow {
		oldest := sumOf(o.Steps[:extentSteps])
		earlier, isEvident = oldest.per(extentSteps)[nServed], oldest[nServed] >= minHarm
	}
	switch {
	case rate > partialShare*o.Usual[nServed]:
		o.IsPartial = true
	case rate <= almostNoneShare*earlier && isEvident:
		o.IsPartial = false
	}
}
