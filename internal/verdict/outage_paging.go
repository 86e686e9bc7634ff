package verdict

import "github.com/cirque-lb/lb/internal/stats"

// pages reports whether an outage should wake somebody. A backend gives a 3xx or 4xx on purpose, for example to a customer
// who has spent a quota. So these page only if the place serves almost nothing, and never if they say that a site is gone
// or has moved. Any other reason, such as a redirect loop, is a fault.
func (o *ongoingOutage) pages() bool {
	c := o.Cause.Cause
	isBackendsAnswer := c.Pool != "" && c.Reason == "" && (c.Status/100 == 3 || c.Status/100 == 4 || c.GRPC != 0 && c.Rejected)
	if c.Reason == stats.Moved || isBackendsAnswer && c.Status == 410 {
		return false
	}
	return !isBackendsAnswer || !o.IsPartial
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
