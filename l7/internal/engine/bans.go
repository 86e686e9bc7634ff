package engine

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/quota"
)

// Bans has the banned networks, and the clients that have exceeded a rule. Its methods may be called concurrently.
type Bans struct {
	lists atomic.Pointer[banLists] // nil: no network is banned

	mu        sync.Mutex // guards the fields below
	banned    []netip.Prefix
	allowed   []netip.Prefix
	offenders []stats.Offender
}

type banLists struct{ banned, allowed netlist.List }

// Set replaces the networks, and reports whether connections may have to be closed.
func (b *Bans) Set(banned, allowed []netip.Prefix) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if slices.Equal(banned, b.banned) && slices.Equal(allowed, b.allowed) {
		return false
	}
	if b.banned, b.allowed = banned, allowed; len(banned) == 0 {
		b.lists.Store(nil)
		return false
	}
	b.lists.Store(&banLists{netlist.Of(slices.Clone(banned)), netlist.Of(slices.Clone(allowed))})
	return true
}

// Contains reports whether a client is banned.
func (b *Bans) Contains(client netip.Addr) bool {
	l := b.lists.Load()
	if l == nil {
		return false
	}
	client = client.Unmap().WithZone("")
	return l.banned.Contains(client) && !l.allowed.Contains(client)
}

// TakeOffenders returns the clients that have exceeded a rule since the last call.
func (b *Bans) TakeOffenders() (all []stats.Offender) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all, b.offenders = b.offenders, nil
	return all
}

func (b *Bans) report(o stats.Offender) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.offenders) < stats.MaxOffenders && !slices.Contains(b.offenders, o) {
		b.offenders = append(b.offenders, o)
	}
}

// EndBanned ends the tunnels and requests that banned clients have at backends. Behind a trusted proxy the connection
// may also have the requests of other clients.
func (t *Thread) EndBanned() {
	for i := len(t.Active) - 1; i >= 0; i-- {
		if i < len(t.Active) {
			t.Active[i].endIfBanned()
		}
	}
}

// endIfBanned skips a request that is in a queue or a filter, and cannot see one that moves between workers. So
// sendRequest and sweepAttempts repeat it.
func (x *Exchange) endIfBanned() (ended bool) {
	if x.Upstream == nil || x.Finished || x.suspension.active || !x.Thread.Engine.Bans.Contains(x.client) {
		return false
	}
	x.abortAttempt()
	x.Fail(errorBanned())
	return true
}

func errorBanned() *l7.Error {
	return &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.SourceBlocked}
}

// banRule is a rule with the keys of its counts, which all workers share.
type banRule struct {
	*config.BanRule
	counts  *quota.Counts
	allowed netlist.List // their responses would ban the other addresses of an IPv6 network
}

func (en *Engine) banRules(c *config.Config) (all []banRule) {
	for _, r := range c.Protect.Ban {
		all = append(all, banRule{r, en.Limits.Counts("protect ban "+r.Name+" "+r.Within.String(), nil), netlist.Of(slices.Clone(c.Protect.Allow))})
	}
	return all
}

// countOffence applies the rules to a response. The supervisor checks the other exemptions.
func (t *Thread) countOffence(x *Exchange) {
	client := x.client
	for _, r := range x.View.banRules {
		if !r.Statuses.Contains(x.status) || x.isBlameless() || !client.IsValid() || t.Engine.Bans.Contains(client) {
			continue
		}
		if x.View.Trusts(client) || r.allowed.Contains(client.Unmap().WithZone("")) {
			continue
		}
		source := x.View.ClientNetwork(client)
		if r.counts.Table().Reaches(r.counts.KeyOfAddress(source), t.Loop.Time(), r.Within, r.Responses) {
			t.Engine.Bans.report(stats.Offender{Address: source, Rule: r.Name})
		}
	}
}

// isBlameless reports whether the status says nothing against the client. Anyone can replay early data, and another
// client may have used up a shared limit.
func (x *Exchange) isBlameless() bool {
	return x.challenged || x.atSharedLimit && x.generated && x.status == 429 || x.isEarly()
}

// isChallenge reports whether a 401 asks for credentials, or for the next step of NTLM, and does not reject any.
// Many clients send their password only after a challenge, for each request.
func isChallenge(req *l7.Request, res *l7.Response) bool {
	return res.Header.Has("www-authenticate") && !req.Header.Has("authorization") || httpfield.ContinuesAuthentication(res.Status, res.Header)
}

func (x *filterView) NoteLimit(shared bool) { x.atSharedLimit = shared }

func (x *Exchange) isEarly() bool {
	stream, may := x.Downstream.(interface{ Early() bool })
	return may && stream.Early()
}
