package engine

import "time"

// This file slows down connections that cancel many requests. A cancelled request has already caused work for a backend
// or a filter, but no longer counts against the connection's stream limit. An attacker can use that to cause unlimited
// work (CVE-2023-44487).
//
// Closing such a connection would hurt browsers, which also cancel requests, for example for images that scroll off the
// screen. So the proxy only delays the connection's new requests, and keeps serving those in progress. Only a flood of
// cancellations closes the connection; see h2.Budget.Cancel.
const (
	// CancelCost is the debt that a connection runs up for each cancelled request. The debt is paid off as time passes,
	// so 100 cancellations per second cause no delay.
	CancelCost  = 10 * time.Millisecond
	CancelBurst = 100 * CancelCost
	maxPause    = time.Second // the longest that a new request is delayed
)

// Pacer tracks the debt that an HTTP/2 or HTTP/3 connection has run up by cancelling requests.
type Pacer struct{ paidAt time.Duration } // the loop time at which the debt will be paid off

// charge adds the cost of one cancelled request to the debt.
func (p *Pacer) charge(now time.Duration) {
	p.paidAt = min(max(p.paidAt, now)+CancelCost, now+CancelBurst+maxPause)
}

// credit counts a backend response, which pays off the debt of one cancelled request. A busy connection, such as one
// from another proxy, is therefore not delayed as long as it completes as many requests as it cancels.
func (p *Pacer) credit() { p.paidAt = max(0, p.paidAt-CancelCost) }

// Pause returns how long a new request waits.
func (p *Pacer) Pause(now time.Duration) time.Duration { return p.paidAt - CancelBurst - now }

// paced delays the Request phases if the client's connection has recently cancelled too many requests. It reports
// whether they were delayed.
func (x *Exchange) paced() bool {
	pause := x.Pacer.Pause(x.StartedAt)
	if pause <= 0 {
		return false
	}
	pacer := x.Pacer
	x.Pacer = nil // a request that ends during the pause has caused no work, so it is not charged
	x.Suspend(Wait{For: "paced", Limit: pause, Expired: func(x *Exchange) {
		x.Pacer = pacer
		x.requestPhases(0)
	}})
	return true
}

// abandon charges the pacer for a request that the client cancels before its response.
func (x *Exchange) abandon() {
	if x.Pacer != nil && x.Session.Response == nil {
		x.Pacer.charge(x.Thread.Loop.Now())
	}
}
