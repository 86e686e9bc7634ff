package engine

import (
	"errors"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Folder is the last stage of a route with files. It takes the place of a backend, so all filters see its responses.
type Folder interface {
	// Open returns the upstream for a request, or nil if the request is for the route's pool.
	Open(*Exchange) Download
	// Redirect is like Open, for a backend's response whose X-Accel-Redirect has this value. It returns nil if the
	// value names no file that the backend may send.
	Redirect(x *Exchange, res *l7.Response, value string) Download
	// HasGuardedNames reports whether the request might get a file whose guards it has not passed yet. Such a request
	// must bypass the cache, because a fetch has no client to which guards could apply.
	HasGuardedNames(*Exchange) bool
}

// Download is one request to a Folder.
type Download interface {
	Upstream
	// Start gets the request as the Upstream phases have left it. Now or later, the download responds as a backend
	// would, or calls PassToPool or RunGuards.
	Start(*l7.Request)
}

// folderState is the part of an Exchange that concerns folders.
type folderState struct {
	responds bool   // the upstream is a Download, or the response came from one
	missed   bool   // the folder has passed the request to the pool
	encoded  bool   // see SkipCompression
	target   string // the request's own target, while RunGuards has replaced it
}

var (
	errFolderHangs = errors.New("the folder's file system has not responded within timeout.request")
	errAccelUnset  = errors.New("the backend sent X-Accel-Redirect; add accel_redirect to the route")
	errAccelName   = errors.New("X-Accel-Redirect names a hidden file, or one outside accel_redirect.prefix")
)

// tryFolder reports whether the route's folder has taken the request.
func (x *Exchange) tryFolder() bool {
	if x.folder.target != "" {
		x.Session.Request.Target, x.folder.target = x.folder.target, ""
	}
	if x.folder.missed || !x.mayGetFiles() {
		return false
	}
	d := x.Route.Folder.Open(x)
	if d == nil {
		return false
	}
	x.awaitFolder(d)
	if len(x.chain.upstream) == 0 {
		d.Start(x.Session.Request)
		return true
	}
	x.BuildUpstreamRequest()
	x.upstreamPhases(0)
	return true
}

// mayGetFiles reports whether a folder may respond. A fetch from another node's cache has a route without a rule.
func (x *Exchange) mayGetFiles() bool {
	return x.kind == KindClient || x.kind == KindFetch && x.Route.rule != nil
}

func (x *Exchange) awaitFolder(d Download) {
	x.Upstream, x.folder.responds = d, true
	if x.suspension.active {
		x.pauseBothSides()
	}
	x.setTimer(waitFolder, x.Timeout.Request)
}

func (x *Exchange) leaveFolder() {
	x.DetachUpstream()
	x.Thread.Loop.Disarm(&x.Timer)
	x.folder.responds = false
}

// PassToPool sends a request for a missing file to the route's pool.
func (x *Exchange) PassToPool() {
	x.leaveFolder()
	x.folder.missed = true
	if !x.suspension.deferEvent(deferredEvent{kind: eventDispatch}) {
		x.dispatch()
	}
}

// ShareOwner returns the client whose shares the request uses. For a fetch, that is the client that caused it.
func (x *Exchange) ShareOwner() fairshare.Client {
	if x.kind == KindFetch {
		return fairshare.Client{Network: fairshare.Network(x.causedBy)}
	}
	return stock.Of(&x.Session).ShareOwner()
}

// Compression returns the settings of the filter that would compress a folder's response, or nil. mayEncode is false if
// another filter gets the body first, and so needs plain bytes.
func (x *Exchange) Compression() (_ stock.Compression, mayEncode bool) {
	if len(x.chain.responseBody) == 0 {
		return nil, true
	}
	c := x.chain.Filters[x.chain.responseBody[0]].Compression
	return c, c != nil
}

// SkipCompression keeps the filter compress away from a response whose coding the folder has chosen.
func (x *Exchange) SkipCompression() { x.folder.encoded = true }

// followAccelRedirect reports whether a file or an error has replaced a backend's response.
func (x *Exchange) followAccelRedirect(res *l7.Response, end bool) bool {
	const name = "x-accel-redirect"
	at := 0
	for at < len(res.Header) && (len(res.Header[at].Name) != len(name) || !httpfield.EqualFold(res.Header[at].Name, name)) {
		at++
	}
	if at == len(res.Header) || x.Route == nil || !x.mayGetFiles() {
		return false
	}
	if c := x.Route.Config.AccelRedirect; c != nil && c.Pass {
		return false
	}
	var d Download
	cause := errAccelUnset
	if x.Route.accel != nil {
		d, cause = x.Route.accel.Redirect(x, res, res.Header[at].Value), errAccelName
	}
	if end {
		x.Upstream = nil
	}
	x.endAttempt(nil)
	x.history.maybeProcessed, x.responseComplete, x.folder.responds = true, true, true
	if d == nil {
		x.failAttempt(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.AccelRedirect, Sent: true, Err: cause})
		return true
	}
	x.awaitFolder(d)
	if x.requestPaused && !x.suspension.active {
		x.resumeRequestBody() // many clients read only after they have sent everything
	}
	d.Start(x.Session.Request)
	return true
}

// GuardsOf returns the guards that this request has not passed, but would meet if it asked for another path. A folder
// asks before it responds to /a/ with /a/index.html, for example. isOpen is false if the request would be rejected.
func (x *Exchange) GuardsOf(path string) (missing []Filter, isOpen bool) {
	req := x.Session.Request
	l := x.Thread.ListenerOf(x.View.Snapshot, req.Listener)
	switch {
	case x.kind != KindClient:
		return nil, true // see Folder.HasGuardedNames
	case x.suspension.active:
		return nil, false // a filter is reading the request on another goroutine
	}
	target, skipped := req.Target, x.skipped
	defer func() { req.Target, x.skipped = target, skipped }()
	req.Target = path + target[len(req.Path()):]
	rule, err := l.Index.Select(&x.Session, x.Authority, l.Config.Normalize, new(route.Host))
	isExcluded := rule == nil && x.Route.rule.ExcludesPaths()
	if err != nil || isExcluded {
		return nil, false
	}
	chains := []*Chain{x.configuredChain()}
	if rule != nil && rule.Governs(x.Route.rule) {
		if rule.Withholds(&x.Session, x.Route.rule) {
			return nil, false
		}
		chains = append(chains, x.View.Routes[rule.Position].Chain)
	}
	for _, all := range chains {
		applied, err := x.selectFilters(all)
		if err != nil {
			return nil, false
		}
		for i := range applied.Filters {
			if f := &applied.Filters[i]; f.mayReject() && !f.isAmong(x.chain.Filters) && !f.isAmong(missing) {
				missing = append(missing, *f)
			}
		}
	}
	return missing, true
}

func (f *Filter) mayReject() bool {
	role := f.Role()
	return role.Has(config.Authorizes|config.Identifies) || role.Has(config.MayGuard) && f.Request != nil
}

func (f *Filter) isAmong(filters []Filter) bool {
	for i := range filters {
		if filters[i].settings == f.settings {
			return true
		}
	}
	return false
}

// RunGuards adds the result of GuardsOf to the request's filters, and shows them the path. If they admit the request,
// the folder gets it again. RunGuards does nothing and returns false if the request has a body, which is gone by now.
func (x *Exchange) RunGuards(guards []Filter, path string) bool {
	if x.body != nil || x.BytesIn > 0 {
		return false
	}
	x.leaveFolder()
	req, next := x.Session.Request, len(x.chain.request)
	x.folder.target = req.Target
	req.Target = path + req.Target[len(req.Path()):]
	x.useChain(new(NewChain(slices.Concat(x.chain.Filters, guards))))
	x.requestPhases(next)
	return true
}
