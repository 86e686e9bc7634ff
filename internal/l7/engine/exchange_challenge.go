package engine

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/overload"
	"github.com/cirque-lb/lb/l7"
)

// The filter `challenge` acts at five points of a request, wherever it stands among the filters:
//
//	takePass       removes the cookie before routing, so that no condition, cache or backend sees it
//	sendChallenge  sends the page in place of a request to an overloaded pool
//	watchForFlood  starts the challenge and an adaptive limit before responses show the queue
//	laneAt         selects the request's lane in the pool's queue
//	givePass       adds the cookie to a page while all is quiet

// visit is what the challenge knows about a client's request.
type visit struct {
	pass        challenge.Pass
	query       string // as the client has sent it
	followsLink bool   // the client has used the page's link, and waits without a pass
	isAnswered  bool   // the response is the page
}

// shownPass returns the client's pass, which may be invalid.
func (v *visit) shownPass() challenge.Pass {
	if v == nil {
		return challenge.Pass{}
	}
	return v.pass
}

// isExempt reports whether the client may wait for the pool instead of getting the page.
func (v *visit) isExempt() bool { return v != nil && (v.pass.IsValid() || v.followsLink) }

func (v *visit) gotPage() bool { return v != nil && v.isAnswered }

// Reset clears the visit for reuse.
func (v *visit) Reset() { *v = visit{} }

func (x *Exchange) beginVisit() *visit { return x.Thread.spare.visits.Fill(&x.visit) }

// challengedPools names the pools that have lanes. It is nil if the configuration has no challenge.
type challengedPools map[string]bool

func newChallengedPools(s *Snapshot) (pools challengedPools) {
	if !HasFilter(s, config.Challenges) {
		return nil
	}
	pools = challengedPools{}
	for _, l := range withCommon(s) {
		if l.Common.Unrouted.Chain.challenge != nil {
			for _, p := range s.Pools {
				pools[p.Name] = true
			}
		}
	}
	for _, r := range s.Routes {
		if r.Chain.challenge != nil {
			for _, split := range r.Splits {
				pools[split.Pool.Name] = true
			}
		}
	}
	return pools
}

// inheritChallenges continues the challenges of the node's earlier workers.
func (en *Engine) inheritChallenges(s *Snapshot) {
	for name := range s.challenged {
		saved := en.Limits.Counter(en.balancerKeys.Key("challenge " + name))
		s.ByName[name].challenge.Inherit(saved, en.Threads[0].Loop.WallClock())
	}
}

func (x *Exchange) takePass(req *l7.Request) {
	v := x.beginVisit()
	v.pass = x.View.signer.Take(&req.Header, x.Session.Start)
	req.Target, v.followsLink = challenge.CutLink(req.Target)
	_, v.query, _ = strings.Cut(req.Target, "?")
}

// IsChallenged reports whether the request would get the page in place of a response from its pool, which it must have.
func (x *Exchange) IsChallenged() bool {
	return x.mayBeChallenged() && !x.visit.isExempt() && x.challenges()
}

func (x *Exchange) mayBeChallenged() bool {
	return x.chain.challenge != nil && x.kind == KindClient && challenge.MayInterrupt(x.Session.Request)
}

func (x *Exchange) challenges() bool {
	return x.chain.challenge.Always || x.Pool().challenge.IsOn(x.Thread.Loop.Time())
}

var errorChallenged = l7.Error{Status: 503, Reason: lb.Challenged}

// sendChallenge responds with the page if that is due, and reports whether it has.
func (x *Exchange) sendChallenge(p *Pool) bool {
	now := x.Thread.Loop.Time()
	if !x.IsChallenged() {
		if x.visit.shownPass().IsValid() && x.mayBeChallenged() {
			p.challenge.NotePass(x.visit.shownPass(), now)
		}
		return false
	}
	p.challenge.NoteChallenge(now)
	v := x.beginVisit()
	v.isAnswered, x.Failure = true, new(errorChallenged)
	x.Respond(x.chain.challenge.Page.Response(x.View.signer, v.query, now))
	return true
}

// givePass lets a visitor have a pass before a flood. A response that others may get too cannot have it.
func (x *Exchange) givePass(res *l7.Response) {
	pass, now := x.visit.shownPass(), x.Thread.Loop.Time()
	isFetched := x.Backend != nil || x.handler != nil || x.Responder != nil && x.Responder.Source() != nil
	if x.generated || !isFetched || !pass.IsDue(now) || !x.mayBeChallenged() {
		return
	}
	if !pass.IsValid() {
		x.Pool().challenge.NoteServed(now)
	}
	if (pass.IsValid() || !x.challenges()) && httpmsg.IsPage(x.Session.Request, res) && !httpmsg.IsShareable(res.Header) {
		res.Header.Add("Set-Cookie", string(x.View.signer.AppendCookie(nil, now)))
		x.private = true
	}
}

// UsePass gives a request from another node the pass of that node's client.
func (x *Exchange) UsePass(p challenge.Pass) {
	if p != x.visit.shownPass() {
		x.beginVisit().pass = p
	}
}

func (x *Exchange) watchForFlood(p *Pool) {
	if !x.View.challenged[p.Name] || p.limit.IsOn() {
		return
	}
	r := overload.Request{Class: x.admission.class, Client: p.visitKey(x.visitor()), IsPage: x.mayBeChallenged()}
	if p.limit.WatchRequest(r, x.Thread.Loop.Now(), p.Config.Connections.Wait) {
		p.challenge.NoteOverload(x.Thread.Loop.Time())
	}
}

// laneAt returns the request's lane in p's queues, and reports whether its pass is within the budget.
func (x *Exchange) laneAt(p *Pool) (_ connpool.Lane, isWithin bool) {
	pass, now := x.visit.shownPass(), x.Thread.Loop.Time()
	switch {
	case !pass.IsValid() && x.Route != nil:
		return connpool.LaneOf(connpool.NoPass, x.Route.index), true
	case !pass.IsValid():
		return connpool.Lane{}, true
	case p.challenge.IsOld(pass, now):
		return connpool.LaneOf(connpool.OldPass, 0), x.spendRequest(p, now) && x.spendNetwork(p, now)
	}
	return connpool.LaneOf(connpool.NewPass, 0), x.spendRequest(p, now)
}

// hasTurnOfPass reports whether a request at a backend has a pass within its budget, and is younger than connections.wait.
// In a flood, some scraper is always about to time out, and must not abort the visitors that the queue has served before it.
func (x *Exchange) hasTurnOfPass() bool {
	p := x.Backend.Pool
	return x.visit.shownPass().IsValid() && x.admission.rank != connpool.Last && x.View.challenged[p.Name] &&
		x.Thread.Loop.Now()-x.attemptedAt < p.Config.Connections.Wait
}

// The budget of a pass, on each node. It counts only while the pool is at a limit.
const (
	passBurst, passInterval = 200, time.Second // requests: a large page, and then one per interval
	// A pass is not bound to an address, because phones change theirs. But they do so seldom, whereas a scraper that has
	// hoarded passes sends each one from ever new networks.
	networkBurst, networkInterval = 3, 5 * time.Minute
)

func (x *Exchange) spendRequest(p *Pool, now time.Time) bool {
	return x.Thread.Engine.Limits.Take(p.key^x.visit.shownPass().ID, now, passInterval, (passBurst-1)*passInterval) == 0
}

func (x *Exchange) spendNetwork(p *Pool, now time.Time) bool {
	table, client := x.Thread.Engine.Limits, x.visitor()
	if !client.IsValid() {
		return true
	}
	visit := p.visitKey(clientaddr.Network(client, 24, 48).Addr()) ^ x.visit.shownPass().ID
	if !table.HasVisited(visit, now.Unix()) && table.Take(^p.key^x.visit.shownPass().ID, now, networkInterval, (networkBurst-1)*networkInterval) > 0 {
		return false
	}
	table.NoteVisit(visit, now.Unix())
	return true
}
