package config

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

func (v *validator) route(r *Route) {
	if at := v.places[r]; at.node != nil {
		r.Line = firstToken(at.node).Position.Line
	}
	if v.has(&r.Name) && !validName(r.Name) {
		v.errorf(&r.Name, CodeName, "a letter or digit, then letters, digits and . _ -; at most 63", "%q is not a name", r.Name)
	}
	v.match(&r.Match)
	v.filters(r.Filters, r.Match.Path)
	for _, f := range r.Filters {
		if f.role.Has(OnlyConnects | Certifies) {
			v.errorNode(f.place, CodeFilterOrder, "move it to the filters of a listener",
				"%s applies to connections, before a route is selected", f.Name)
		}
	}
	v.action(r)
	v.poolExists(&r.Pool, r.Pool, "route")
	v.split(r.Split)
	v.prefer(r)
	v.redirect(r.Redirect, r.Match.Path)
	v.respond(r)
	v.folder(r)
	v.accelRedirect(r)
	v.retry(r)
	v.timeout(&r.Timeout)
}

// timeout records which keys are omitted, and requires that timeout.attempt is shorter than timeout.request.
func (v *validator) timeout(t *RouteTimeout) {
	t.DefaultRequest, t.DefaultIdle = !v.has(&t.Request), !v.has(&t.Idle)
	t.DefaultTunnel, t.DefaultTotal = !v.has(&t.Tunnel), !v.has(&t.Total)
	if v.has(&t.Attempt) && t.Attempt >= t.Request {
		v.errorf(&t.Attempt, CodeRetry, "leave it out, or write a longer request beside it",
			"attempt must be shorter than request, which is %s", t.Request)
	}
}

// DefaultRetry is shared by all routes that have no retry key.
var DefaultRetry = sync.OnceValue(func() *Retry {
	r := new(Retry)
	shapeOf(reflect.TypeFor[Retry]()).setDefaults(reflect.ValueOf(r).Elem())
	return r
})

// retry checks the methods and statuses. It allows timeout.attempt only if another attempt can follow.
func (v *validator) retry(r *Route) {
	if r.Retry == nil {
		r.Retry = DefaultRetry()
	} else if v.has(&r.Retry.Methods) {
		for i := range r.Retry.Methods {
			v.method(&r.Retry.Methods[i])
		}
	}
	switch at := &r.Retry.Status; {
	case slices.ContainsFunc(*at, func(s StatusRange) bool { return s.From < 400 }):
		v.errorf(at, CodeRetry, `such as "502-504"`, "only responses with a status of 400 or above can be retried")
	case len(*at) > 0 && r.Retry.Attempts < 2:
		v.errorf(at, CodeRetry, "set at least two attempts", "a response with this status would not be retried")
	}
	if at := &r.Timeout.Attempt; v.has(at) && (r.Retry.Attempts < 2 || !slices.Contains(r.Retry.On, "timeout")) {
		v.errorf(at, CodeRetry, "set at least two attempts, and add timeout to retry.on",
			"an attempt that exceeds this timeout would not be retried")
	}
}

// action checks that a route has exactly one action: pool, split, redirect, respond or files. A pool or a split may
// have files beside it.
func (v *validator) action(r *Route) {
	onlyFiles := v.has(&r.Files) && !v.has(&r.Pool) && !v.has(&r.Split)
	switch n := count(v.has(&r.Pool), v.has(&r.Split), v.has(&r.Redirect), v.has(&r.Respond), onlyFiles); n {
	case 1:
		if at := slices.IndexFunc(r.Filters, picks); at >= 0 && (r.Redirect != nil || r.Respond != nil || onlyFiles) {
			v.errorNode(r.Filters[at].place, CodeRouteAction, "reject requests in a Request phase",
				"this route needs no backend, so %s would never pick one", r.Filters[at].Name)
		}
	case 0:
		if slices.ContainsFunc(r.Filters, func(f FilterSpec) bool { return mayPick(f) || f.role.Has(SelectsPool) }) {
			return
		}
		v.errorf(r, CodeRouteAction, "add one of pool, split, redirect, respond, files", "this route does nothing")
	default:
		v.errorf(r, CodeRouteAction, "keep one of pool, split, redirect, respond, files", "this route has %d actions", n)
	}
}

// filters checks a list of filters. Each filter checks its own settings.
func (v *validator) filters(filters []FilterSpec, paths []string) {
	conditional := 0
	for i := range filters {
		f := &filters[i]
		v.filterConditions(f)
		conditional += count(f.IsConditional())
		if f.IsConditional() && conditional == MaxConditional+1 {
			v.errorNode(f.place, CodeRange, "divide the requests among several routes",
				"at most %d filters of a list can have conditions", MaxConditional)
		}
	}
	if v.options.Filters == nil {
		return
	}
	for i := range filters {
		v.filter(&filters[i])
	}
	v.filterOrder(filters)
	v.handlerOrder(filters)
	v.filterTemplates(filters, paths)
}

// MaxConditional bounds the number of filters with conditions on one listener, and on one route.
const MaxConditional = 32

// filterOrder checks the order of filters relative to the cache. For example, a filter that can reject clients must
// come before the cache, or cache hits would bypass it.
func (v *validator) filterOrder(filters []FilterSpec) {
	cache := slices.IndexFunc(filters, isCache)
	if cache < 0 {
		return
	}
	for _, f := range filters[:cache] {
		if problem := f.problemBeforeCache(); problem != "" {
			v.errorNode(f.place, CodeFilterOrder, "move it after "+filters[cache].Name+", and set Cacheable in its l7.Filter", "%s", problem)
		}
	}
	for _, f := range filters[cache+1:] {
		switch {
		case f.role.Has(Authorizes | Identifies):
			v.errorNode(f.place, CodeFilterOrder, "move "+f.Name+" before "+filters[cache].Name,
				"clients would get stored responses without passing %s", f.Name)
		case f.role.Has(MayGuard):
			v.errorNode(f.place, CodeFilterOrder, "move it before "+filters[cache].Name+
				", or set Cacheable in its l7.Filter if it treats all clients alike",
				"clients would get stored responses without passing %s", f.Name)
		case f.role.Has(PerRequest):
			v.errorNode(f.place, CodeFilterOrder, "move "+f.Name+" before "+filters[cache].Name,
				"all clients would get the value that %s has set for the first one", f.Name)
		case f.role.Has(Caches):
			v.errorNode(f.place, CodeFilterOrder, "remove one", "this route has a second %s", f.Name)
		case f.IsConditional():
			v.errorNode(f.place, CodeFilterOrder, "move "+f.Name+" before "+filters[cache].Name,
				"the condition of %s would let one request shape the response that the cache serves to all clients", f.Name)
		}
	}
}

// problemBeforeCache returns why the filter cannot precede a cache, or "" if it can.
func (f *FilterSpec) problemBeforeCache() string {
	switch {
	case f.role.Has(Handles):
		return f.Name + " is a handler, so it must be after the cache"
	case f.role.Has(BlocksUpstream):
		return "the function Upstream of " + f.Name + " may block, so the filter must be after the cache"
	}
	return ""
}

// handlerOrder reports the handlers that follow one without a condition.
func (v *validator) handlerOrder(filters []FilterSpec) {
	isHandled := false
	for _, f := range filters {
		if isHandled && f.role.Has(Handles) {
			v.errorNode(f.place, CodeFilterOrder, "call it from the first one", "%s is a second handler, and would never run", f.Name)
		}
		isHandled = isHandled || f.role.Has(Handles) && !f.IsConditional()
	}
}

func (v *validator) filter(f *FilterSpec) {
	if f.Name == "" {
		return // the decoder has reported the error
	}
	check, known := v.options.Filters[f.Name]
	if !known {
		v.errorNode(f.place, CodeFilterUnknown, hintForValue("filter", f.Name, nearest(f.Name, keys(v.options.Filters))),
			"no filter %q", f.Name)
		return
	}
	used := &uses{path: "filters." + f.Name}
	err := check(f.Node.through(used))
	f.checked, f.files, f.role, f.reserved, f.texts = true, used.files, used.role, used.reserved, used.texts
	f.shared, f.fileUse, f.searches = used.shared, used.fileUse, used.searches
	v.clusterLimit(f)
	v.filterPools(f, used.pools)
	for _, field := range used.fields {
		v.arrives(field.at, CodeFilter, field.name)
		f.goesBy = append(f.goesBy, field.name)
	}
	var many Errors
	switch {
	case err == nil:
	case errors.As(err, &many) && many.placed():
		v.errs = append(v.errs, many...)
	default:
		v.errorNode(f.place, CodeFilter, "", "filter %s: %s", f.Name, plainMessage(err))
	}
}

// sharedStates checks that filters which share state agree on the settings for that state. The check includes filters
// reused from Options.Previous.
func (v *validator) sharedStates() {
	first := map[[2]string]string{}
	for f := range v.config.allFilters {
		s, key := &f.shared, [2]string{f.Name, f.shared.name}
		switch terms, known := first[key]; {
		case s.name == "":
		case !known:
			first[key] = s.terms
		case terms != s.terms:
			v.errorNode(s.at, CodeFilter, "write the same here, or choose another name",
				"an earlier %s with the name %q has { %s }", f.Name, s.name, terms)
		}
	}
}

// filterPools reports pools that a filter refers to but that do not exist.
func (v *validator) filterPools(f *FilterSpec, refs []Node) {
	for _, ref := range refs {
		name, _ := scalarText(ref.node)
		f.pools = append(f.pools, name)
		if v.poolOf[name] == nil {
			v.errorNode(ref, CodeRoutePool, nearest(name, keys(v.poolOf)), "filter %s uses pool %q, which does not exist", f.Name, name)
		}
	}
}

// placed reports whether every error knows its line.
func (es Errors) placed() bool {
	for _, e := range es {
		if e.Line == 0 {
			return false
		}
	}
	return true
}

// plainMessage is an error's text without code and place.
func plainMessage(err error) string {
	var one *Error
	if errors.As(err, &one) {
		return one.Message
	}
	return err.Error()
}

func (v *validator) split(refs []WeightedRef) {
	total := 0
	for i := range refs {
		v.poolExists(&refs[i].Pool, refs[i].Pool, "route")
		total += refs[i].Weight
	}
	if len(refs) > 0 && total == 0 {
		v.errorf(&refs[0].Weight, CodeWeights, "", "every pool of this split has weight 0")
	}
}

func (v *validator) redirect(r *Redirect, paths []string) {
	if r == nil {
		return
	}
	if count(v.has(&r.Scheme), v.has(&r.Host), v.has(&r.Path), r.Query == "drop", r.MergeSlashes) == 0 {
		v.errorf(r, CodeRouteAnswer, "add scheme, host or path", "this redirect changes nothing: it would loop")
	}
	if r.MergeSlashes && v.has(&r.Path) {
		v.errorf(&r.MergeSlashes, CodeRouteAnswer, "remove one of them", "merge_slashes applies to the request's path, which path replaces")
	}
	r.HostTemplate = v.template(&r.Host, placeholder.RedirectHost, CodeRouteAnswer, nil)
	r.PathTemplate = v.template(&r.Path, placeholder.Target, CodeRouteAnswer, placeholder.Groups(paths))
	if r.PathTemplate != nil {
		if hint := LocationHint(r.PathTemplate.Sample()); hint != "" {
			v.errorf(&r.Path, CodeRouteAnswer, hintForValue("routes.*.redirect.path", r.Path, hint),
				"%q is not a path to redirect to", r.Path)
		}
	}
	if r.HostTemplate != nil && (r.Host == "" || strings.ContainsAny(r.Host, "/ \t@?#") || !validField(r.Host)) {
		v.errorf(&r.Host, CodeRouteAnswer, hintForValue("routes.*.redirect.host", r.Host, ""), "%q is not a host to redirect to", r.Host)
	}
}

// LocationHint returns the fix for the part of a Location after the host, or "" if that part is valid.
func LocationHint(target string) string {
	switch {
	case !strings.HasPrefix(target, "/"):
		return "begin it with /"
	case !validTarget(strings.Replace(target, "#", "", 1)):
		return "percent-encode spaces, a second # and characters beyond ASCII"
	}
	return ""
}
