// Package stock is the part of the filter API that only the proxy and the stock filters use, such as placeholders,
// subrequests and counts that workers share. Unlike package l7, it may change in any release.
package stock

import (
	"crypto/tls"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/l7"
)

// Extras holds the additional phases and declarations that only a stock filter can have.
type Extras struct {
	// Borrows lets the filter work on the engine's own memory, without the copies that a program's filter gets. In
	// return, it must clone any string that it keeps, must not change a body in place, and must never return the same
	// Response twice.
	//
	// A phase that runs off the loop still gets copies, and cannot reach the proxy through Of. Its Locals are shallow
	// copies, which are discarded afterwards. So Inline must not leave a borrowed string in a Local for such a phase.
	Borrows bool
	// ReadOnly declares that the filter changes neither the requests nor the responses that pass through it. The proxy
	// then does not check these messages' headers again.
	ReadOnly bool
	// Certificate is the GetCertificate of a listener in a program's Config.
	Certificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)

	// ProxyFields names request fields in which this filter describes the client's connection. As with X-Real-IP and
	// the fields in Identity, the proxy removes these fields from incoming requests, unless a trusted proxy sent them.
	ProxyFields []string

	// Discards lists the request fields that this filter removes or overwrites, as patterns such as x-debug-*.
	//
	// An unconditional filter on a listener discards these fields from every request. In that case the proxy removes
	// them early, before routing, so that a client cannot use them to influence a condition or a limit.
	//
	// A field is not removed early if one of the listener's filters lists it in Copies, or if it is accepted from a
	// trusted proxy. The same goes for the client's own fields, such as Authorization (see l7.Filter.Identity).
	Discards []string

	// Sets lists the request fields that this filter sets or adds for the backend.
	//
	// A condition on the address, a header, a cookie or a parameter may restrict the filter to certain clients. Other
	// clients could then pose as those clients by sending the fields themselves. So in that case the proxy removes the
	// fields from all incoming requests.
	Sets []string

	// Copies names the request fields whose values this filter puts into other fields.
	Copies []string

	// ChecksAuthorization promises that the filter verifies or replaces the Authorization field of every request that
	// it lets through. The filter needs to see that field, so the proxy does not strip it, even if it is listed in
	// l7.Filter.Identity.
	ChecksAuthorization bool

	// FormOf says how conditions read a header in Identity. It runs on the loop, after the filter has admitted the
	// request. If it is nil, the form is Plain.
	FormOf func(s *l7.Session, header string) Form

	// SecretParameter and SecretCookie name the places from which the filter reads a credential. The log masks them.
	SecretParameter, SecretCookie string

	// Admits is set by a filter that decides by the client's address alone. After a reload, the proxy calls it for open
	// connections and streams, and ends those whose clients it rejects.
	Admits func(client netip.Addr) error

	// RequestID names the request field in which the filter identifies each request. It says nothing about the user.
	RequestID string

	// SelectsPool declares that the Request phase may select one of daemon.Program.Pools.
	SelectsPool bool

	// PerRequest declares that the filter gives each response a different value, so the filter must precede a cache.
	PerRequest bool

	// Cache makes the filter the HTTP cache of its route. The only phase that such a filter may have is Upstream. That
	// phase must not block, and runs before the cache key is built.
	Cache *CacheSettings

	// Challenge makes the engine challenge the browsers that ask an overloaded pool.
	Challenge *challenge.Settings

	// Handler serves the route's requests in place of a pool, after the Upstream phases. See bridge.Filter.
	Handler bridge.Handler

	// Movable reports whether an upgrade may move this request to a new worker, where the same filter runs the
	// remaining phases. The filter's per-request state, such as a Local, is lost in the move.
	//
	// Movable runs on the loop, at any time after the request head was sent to the backend. If the request moves before
	// the response has begun, the new worker runs the Upstream phase again and discards the result.
	//
	// If Movable is nil, the filter delays the move until the client has received the response head. A filter with only
	// a Request phase causes no such delay. A request never moves while a filter is reading a body.
	Movable func(*l7.Session) bool
	// LogOnlyReleases declares that the Log phase only frees resources of this worker, and so may run when the request
	// moves. Any other Log phase keeps the request in its worker.
	LogOnlyReleases bool
	// InFlightKey returns the key under which the request holds a permit from Counts.Acquire, if it holds one. After a
	// move, the new worker counts the request under that key until the request ends.
	InFlightKey func(*l7.Session) (key uint64, holds bool)

	// Bandwidth limits how fast the client gets the response's body.
	Bandwidth *Bandwidth

	// Compression is set by the filter that compresses responses.
	Compression Compression

	// Share receives the counts that this filter has in common with the other workers of the node. Share runs once,
	// before the first request.
	Share func(*Counts)
	// ShareName, if set, makes all filters from this Builder with the same ShareName share their counts, on any
	// listener or route.
	ShareName string

	// Rate is for filters that limit requests across the whole cluster. It runs instead of the Request phase, and
	// returns the limits for the request. A request above a limit gets a 429. The proxy may have to ask another node
	// for the count, but this does not block the loop.
	Rate func(*l7.Session) Rate

	// Connections takes the place of the Request phase on a listener without routes.
	Connections ConnectionLimit

	// Subrequest and Answer are for filters that must ask a pool before deciding about a request. Together they take
	// the place of the Request phase.
	//
	// Subrequest returns the request to send to the pool, or nil if there is no need to ask. The proxy sends it without
	// blocking the loop. If the pool does not respond, the client gets an error.
	//
	// Answer receives the pool's response, whatever its status. Like a Request phase, Answer may return a response for
	// the client.
	Subrequest func(*l7.Session) (*Subrequest, error)
	Answer     func(*l7.Session, *l7.Response) (*l7.Response, error)

	// EditHeader lets Session.EditedHeader preview what this filter will do to a request. It gets a copy of the
	// request's fields, and must edit them as the filter's Upstream phase would. It runs before a backend is selected,
	// and must not block.
	EditHeader func(*l7.Session, *l7.Header) error

	// Overwrites reports whether the filter sets, edits or removes a request field with this name. The proxy removes
	// such fields from the trailers, because some backends merge the trailers with the head. Overwrites runs on the
	// loop.
	Overwrites func(name string) bool
}

var filterExtras = private.FilterExtras.(func(*l7.Filter) *any)

// Extend adds the extras e to f, and returns the resulting filter.
func Extend(f l7.Filter, e Extras) l7.Filter {
	*filterExtras(&f) = &e
	return f
}

// Stateless declares that f keeps no per-request state, so that its requests can always move to a new worker.
func Stateless(f l7.Filter) l7.Filter {
	e := Unpack(f).Extras
	e.Movable = func(*l7.Session) bool { return true }
	return Extend(f, e)
}

// Borrowing returns f with Extras.Borrows set.
func Borrowing(f l7.Filter) l7.Filter {
	e := Unpack(f).Extras
	e.Borrows = true
	return Extend(f, e)
}

// Filter is a filter with its extras.
type Filter struct {
	l7.Filter
	Extras
}

// Unpack returns f together with any extras that Extend added to f.
func Unpack(f l7.Filter) Filter {
	switch e := (*filterExtras(&f)).(type) {
	case *Extras:
		return Filter{f, *e}
	case bridge.Handler:
		return Filter{f, Extras{Handler: e}}
	}
	return Filter{Filter: f}
}

// Role returns the filter's properties that matter to other filters and routes.
func (f *Filter) Role() (all config.Role) {
	add := func(role config.Role, has bool) {
		if has {
			all |= role
		}
	}
	connects := f.Connect != nil || f.Certificate != nil
	add(config.Authorizes, f.Authorizes)
	add(config.Authenticates, f.AsksForCredentials())
	add(config.Identifies, f.Authenticates || len(f.Identity) > 0)
	add(config.MayGuard, (f.Request != nil || f.Pick != nil || f.Upstream != nil || f.Handler != nil) && !f.Cacheable)
	add(config.Caches, f.Cache != nil)
	add(config.LimitsRate, f.Share != nil)
	add(config.LimitsBody, f.MaxBody > 0 && f.AddsNoRights)
	add(config.CountsInCluster, f.Rate != nil)
	add(config.SelectsPool, f.SelectsPool || f.Handler != nil)
	add(config.RewritesPath, f.RewritesPath)
	add(config.AddsNoRights, f.AddsNoRights)
	add(config.Connects, connects || f.Connections != nil)
	add(config.OnlyConnects, connects && !f.seesRequests())
	add(config.PerRequest, f.PerRequest)
	add(config.Picks, f.Pick != nil || f.Handler != nil)
	add(config.Handles, f.Handler != nil)
	add(config.BlocksUpstream, f.Blocking && f.Upstream != nil)
	add(config.Certifies, f.Certificate != nil)
	add(config.Challenges, f.Challenge != nil)
	add(config.AlwaysChallenges, f.Challenge != nil && f.Challenge.Always)
	return all
}

// AsksForCredentials reports whether the filter lets only those users pass who prove who they are.
func (f *Filter) AsksForCredentials() bool {
	return f.Authorizes && (f.Authenticates || f.ChecksAuthorization || len(f.Identity) > 0)
}

// seesRequests reports whether the filter has any effect on a route.
func (f *Filter) seesRequests() bool {
	return f.Cache != nil || f.MaxBody > 0 || f.ReadBody > 0 || f.Rate != nil || f.Request != nil || f.Subrequest != nil ||
		f.RequestBody != nil || f.Pick != nil || f.Upstream != nil || f.Retry != nil || f.RetryStatus != nil ||
		f.Response != nil || f.ResponseBody != nil || f.Fail != nil || f.Log != nil || f.Handler != nil || f.Challenge != nil
}

// Builder is like l7.Builder, but gets its settings as a config.Node with all of its methods.
type Builder func(config.Node) (l7.Filter, error)

// Adapt converts a program's l7.Builder to a Builder.
func Adapt(build l7.Builder) Builder {
	return func(n config.Node) (l7.Filter, error) { return build(settings{n}) }
}

// settings implements l7.Settings.
type settings struct{ config.Node }

func (s settings) Key(name string) l7.Settings { return settings{s.Node.Key(name)} }

// Check returns a function for each filter that validates the filter's settings. The result is meant for
// config.Options.Filters.
func Check(filters map[string]Builder) map[string]func(config.Node) error {
	checks := map[string]func(config.Node) error{}
	for name, build := range filters {
		checks[name] = func(n config.Node) error {
			built, err := build(n)
			f := Unpack(built)
			n.Declare(f.Role())
			identity := slices.DeleteFunc(slices.Clone(f.Identity), httpfield.BelongsToClient)
			n.Reserve(config.ReservedFields{
				Identity: identity, Verified: f.Verified(), FromProxy: f.ProxyFields, Discards: f.Discards, Copies: f.Copies, Sets: f.Sets,
			})
			return err
		}
	}
	return checks
}
