package engine

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// Folder is the last stage of a route with files. It takes the place of a backend, so all filters see its responses.
type Folder interface {
	// Open returns the upstream for a request, or nil if the request is for the route's pool.
	Open(*Exchange) Download
	// Redirect is like Open, for a backend's response whose X-Accel-Redirect has this value. It returns nil if the
	// value names no file that the backend may send.
	Redirect(x *Exchange, res *l7.Response, value string) Download
	// HasGuardedNames reports whether the request might get a file whose guards it has not passed yet. A fetch for such
	// a request must get no file, because it has no client to which guards could apply; see Internal.IsGuarded.
	HasGuardedNames(*Exchange) bool
	// Withheld describes these files and their guards for an operator.
	Withheld(*Exchange) []string
	// FileAt returns the file that a target names, and the one that the folder tries first. It does not read the disk.
	FileAt(target string) (named, first string)
}

// Download is one request to a Folder.
type Download interface {
	Upstream
	// Start gets the request as the Upstream phases have left it. Now or later, the download responds as a backend
	// would, or calls PassToPool or RunGuards.
	Start(*l7.Request)
}

// folderState holds the flags of an Exchange that concern folders.
type folderState struct {
	responds  bool // the upstream is a Download, or the response came from one
	missed    bool // the folder has passed the request to the pool
	failed    bool // see MarkFolderError
	guarded   bool // see Internal.IsGuarded
	encoded   bool // see SkipCompression
	asWritten bool // see GuardsOf
}

var (
	errFolderHangs = errors.New("the folder's file system has not responded within timeout.request")
	errAccelUnset  = errors.New("the backend sent X-Accel-Redirect; add accel_redirect to the route")
	errAccelName   = errors.New("X-Accel-Redirect names a hidden file, or one outside accel_redirect.prefix")
	errExcluded    = errors.New("the route's `not` excludes that path; add a route that serves it")
	errSuspended   = errors.New("its guards cannot run while a filter works on the request")
)

// ErrNeedsClient ends a fetch that has found a file; see Internal.IsGuarded.
var ErrNeedsClient = errors.New("the file may have guards, so each client must ask for it")

// IsGuardedFetch returns Internal.IsGuarded.
func (x *Exchange) IsGuardedFetch() bool { return x.folder.guarded }

// withheldError names the route that gets a file's own path, but does not send that file.
type withheldError struct{ by *Route }

func (e withheldError) Error() string {
	return "that path goes to " + e.by.Name + ", which does not send this file; if it is public, rename it or narrow that route"
}

// tryFolder reports whether the route's folder has taken the request.
func (x *Exchange) tryFolder() bool {
	if x.ownTarget != nil {
		x.Session.Request.Target, x.ownTarget = *x.ownTarget, nil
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
	if x.suspension != nil {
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
	x.proceed((*Exchange).dispatch)
}

// HasMissedFolder reports whether PassToPool was called.
func (x *Exchange) HasMissedFolder() bool { return x.folder.missed }

// ShareOwner returns the client whose shares the request uses. For a fetch, that is the client that caused it.
func (x *Exchange) ShareOwner() fairshare.Client {
	if x.kind == KindFetch {
		return fairshare.Client{Network: fairshare.Network(x.internal.client())}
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

// MarkFolderError records that the response is an error which a folder has generated, such as a 404. Like the proxy's
// other errors, it does not get the lifetime that a filter gives to the route's responses.
func (x *Exchange) MarkFolderError() { x.folder.failed = true }

// HasFolderError reports whether MarkFolderError was called.
func (x *Exchange) HasFolderError() bool { return x.folder.failed }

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
	x.body.drop(x.Thread.Loop)
	x.history.maybeProcessed, x.responseComplete, x.folder.responds = true, true, true
	if d == nil {
		x.failAttempt(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.AccelRedirect, Sent: true, Err: cause})
		return true
	}
	x.awaitFolder(d)
	if x.body.isPaused() && x.suspension == nil {
		x.resumeRequestBody() // many clients read only after they have sent everything
	}
	d.Start(x.Session.Request)
	return true
}

// GuardsOf returns the guards that this request has not passed, but would meet if it asked for a file's own path. A
// folder asks before it responds to /a/ with /a/index.html, for example. An error says why the client must not get it.
//
// It does not try to recognise the routes that are meant to keep a client out, because any route can be. Only a route
// that sends the same file ends the search in the client's favour, so a neutral route cannot hide a guard behind it.
func (x *Exchange) GuardsOf(path string) (missing []Filter, err error) {
	req, serving := x.Session.Request, x.Route.rule
	l := x.Thread.ListenerOf(x.View.Snapshot, req.Listener)
	switch {
	case x.kind != KindClient:
		return nil, nil // see Folder.HasGuardedNames
	case x.suspension != nil:
		return nil, errSuspended
	}
	asked, skipped := req.Target, x.skipped
	defer func() { req.Target, x.skipped = asked, skipped }()
	direct := path + asked[len(urlpath.Raw(req.Target)):]
	checked := func(filters []Filter, unclear error) []Filter {
		err = cmp.Or(err, unclear)
		return filters
	}
	filtersAt := func(target string, c *Chain) []Filter {
		req.Target = target
		applied, unclear := x.selectFilters(c)
		return checked(applied.Filters, unclear)
	}
	missing = x.chain.appendGuards(nil, checked(x.decided(filtersAt(direct, x.configuredChain()), nil)), nil)
	for rule := (*route.Rule)(nil); err == nil; {
		if rule, err = l.Index.SelectAfter(rule, &x.Session, x.Authority, l.Config.Normalize); rule == nil || err != nil {
			break
		}
		r := x.View.Routes[rule.Position]
		_, joined := l.Common.join(r) // only there does a filter know that the listener's filters verify its headers
		ofListener := len(joined.Filters) - len(r.Chain.Filters)
		var waived []Filter
		if rule.TakesTheRest(serving) {
			x.folder.asWritten = true // an earlier route for /admin is no exception to a guard on /admin/
			waived = filtersAt(asked, joined)[ofListener:]
			waived = checked(x.decided(waived, waived))
			x.folder.asWritten = false
		}
		applied := filtersAt(direct, joined)[ofListener:]
		// The filters that are missing so far come first, because they may verify a header.
		all := checked(x.decided(slices.Concat(missing, checked(x.borrowedFilters(rule)), applied), waived))
		if err != nil {
			break
		}
		missing = x.chain.appendGuards(missing, all[len(missing):], waived)
		if x.sendsSameFile(r, all[len(all)-len(applied):]) {
			return missing, err
		}
		if !rule.IsNeutral(&x.Session, serving) {
			return nil, withheldError{r}
		}
	}
	if err == nil && serving.ExcludesPaths() {
		err = errExcluded
	}
	return missing, err
}

func (c *Chain) appendGuards(missing, applied, waived []Filter) []Filter {
	for i := range applied {
		f := &applied[i]
		isAhead := func(g Filter) bool { return g.settings == f.settings && !g.isPending() }
		if f.mayReject() && (f.isPending() || !f.isAmong(c.Filters) && !slices.ContainsFunc(missing, isAhead) && !f.isAmong(waived)) {
			missing = append(missing, *f)
		}
	}
	return missing
}

// MayRewritePath reports whether one of the request's filters may give the folder another path.
func (x *Exchange) MayRewritePath() bool {
	for i := range x.chain.Filters {
		if f := &x.chain.Filters[i]; f.RewritesPath || f.Upstream != nil && f.Role().Has(config.MayGuard) {
			return true
		}
	}
	return false
}

// sendsSameFile reports whether r, with these filters, maps the request's target to the same file as x.Route does.
func (x *Exchange) sendsSameFile(r *Route, applied []Filter) bool {
	addsRewrite := false
	for i := range applied {
		addsRewrite = addsRewrite || applied[i].RewritesPath && !applied[i].isAmong(x.chain.Filters)
	}
	if r == x.Route && !addsRewrite {
		return true
	}
	named, first := r.fileFor(x.Session.Request, applied)
	if named == "" {
		return false
	}
	ownNamed, ownFirst := x.Route.fileFor(x.Session.Request, x.chain.Filters)
	return named == ownNamed && (first == named || first == ownFirst)
}

// fileFor is Folder.FileAt after the rewrites among the filters. Its results are empty if it cannot tell.
func (r *Route) fileFor(req *l7.Request, filters []Filter) (named, first string) {
	if r.Folder == nil {
		return "", ""
	}
	target := req.Target
	for i := range filters {
		f := &filters[i]
		if !f.RewritesPath {
			continue
		}
		// The trial must leave no state in the client's session. Custom filters may have other effects, so none runs.
		trial, sent := &l7.Session{Request: req}, &l7.Request{Host: req.Host, Target: target}
		stock.Of(trial).Route = &r.Route
		if !f.Borrows || f.Name != "rewrite" || f.Upstream(trial, sent) != nil {
			return "", ""
		}
		target = sent.Target
	}
	return r.Folder.FileAt(target)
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
	if x.BytesIn > 0 {
		return false
	}
	x.leaveFolder()
	req, next := x.Session.Request, len(x.chain.request)
	x.ownTarget = new(req.Target)
	req.Target = path + req.Target[len(urlpath.Raw(req.Target)):]
	_, _ = x.selectRoute(x.Thread.ListenerOf(x.View.Snapshot, req.Listener)) // GuardsOf has reported any error
	if e := x.needsHTTPS(); e != nil {
		x.Fail(e)
		return true
	}
	longer := NewChain(slices.Concat(x.chain.Filters, guards))
	longer.borrowed, longer.borrowedAt, longer.own = x.chain.borrowed, x.chain.borrowedAt, x.chain.own
	x.useChain(&longer)
	x.requestPhases(next)
	return true
}
