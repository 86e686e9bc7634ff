package config

import (
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// maxRoutes bounds the routes in all files together. The tag on Config.Routes sets the same limit for a single file.
const maxRoutes = 100_000

// routeFile holds the routes of one file, either decoded or still as text.
type routeFile struct {
	name    string // for Route.File
	decoded []*Route
	nodes   []Node // the YAML node of each decoded route, to give notes a position
	list    *routeList
}

// routes checks the routes of all files, and sets Config.Routes. Routes whose text is unchanged are reused from
// Options.Previous, so that editing one route parses only that route.
func (v *validator) routes() {
	known := v.previousRoutes()
	var all []*Route
	for _, f := range v.routeFiles {
		if v.tooManyRoutes(f, maxRoutes-len(all)) {
			break
		}
		routes := f.decoded
		for _, r := range routes {
			r.File = f.name
			v.route(r)
		}
		if f.list != nil {
			routes = v.readList(f, known)
		}
		all = extend(all, routes)
	}
	labelRoutes(all)
	v.config.Routes = all
}

// tooManyRoutes reports whether a file has more routes than there is room for. If so, it records an error at the first
// route over the limit.
func (v *validator) tooManyRoutes(f routeFile, room int) bool {
	const message = "all files together have more than %d routes"
	switch {
	case len(f.decoded) > maxRoutes: // the decoder has reported the error
	case len(f.decoded) > room:
		v.errorf(f.decoded[room], CodeRange, "", message, maxRoutes)
	case f.list != nil && len(f.list.entries) > room:
		doc, nodes, err := f.list.parse(room, room+1)
		v.unreadable = err
		if err == nil {
			v.errorNode(Node{doc, nodes[0]}, CodeRange, "", message, maxRoutes)
		}
	default:
		return false
	}
	return true
}

// readList returns the checked routes of a list.
func (v *validator) readList(f routeFile, known map[textDigest]*Route) []*Route {
	routes := make([]*Route, len(f.list.entries))
	for i, e := range f.list.entries {
		if r := known[digestOf(f.list.textOf(i, i+1))]; r != nil && v.isStillValid(r) {
			routes[i] = r.movedTo(f.name, e.line)
		}
	}
	for from := 0; from < len(routes) && v.unreadable == nil && len(v.errs) < maxErrors; from++ {
		to := from
		for to < len(routes) && to-from < routeBatch && routes[to] == nil {
			to++
		}
		if to > from {
			v.readBatch(f, from, routes[from:to])
		}
	}
	return slices.DeleteFunc(routes, func(r *Route) bool { return r == nil })
}

// readBatch decodes and checks the routes that begin at an index of a list.
func (v *validator) readBatch(f routeFile, from int, routes []*Route) {
	doc, nodes, err := f.list.parse(from, from+len(routes))
	if err != nil {
		v.unreadable = err
		return
	}
	v.config.misread = append(v.config.misread, doc.refusals...)
	d := newDecoder(doc, make(map[any]Node, 8*len(routes)))
	d.failed, d.path, d.depth = v.failed, "routes", 1
	for i := range routes {
		routes[i] = &Route{File: f.name}
		d.at("*", nodes[i], reflect.ValueOf(routes[i]).Elem(), v.shape.fields["routes"].item(""))
	}
	v.errs = append(v.errs, d.errs[:min(len(d.errs), maxErrors-len(v.errs))]...)
	maps.Copy(v.places, d.places)
	for i, r := range routes {
		v.route(r)
		if r.Line == f.list.entries[from+i].line && r.isSelfContained() && doc.refusals == nil {
			r.text = digestOf(f.list.textOf(from+i, from+i+1))
		}
	}
	// Forget where this batch's values are in the text. Keep the positions only if a route has a canary, because the
	// canary check runs later and needs them. A warning about a route finds its position again with placeIn.
	if !slices.ContainsFunc(routes, func(r *Route) bool { return r.Promote != nil }) {
		for at := range d.places {
			delete(v.places, at)
		}
	}
}

// textDigest identifies the text of a route within this process.
type textDigest [2]uint64

var digestSeeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

func digestOf(text string) textDigest {
	return textDigest{maphash.String(digestSeeds[0], text), maphash.String(digestSeeds[1], text)}
}

// isSelfContained reports whether a later configuration can reuse a route. A route with a canary cannot be reused,
// because its checks depend on the pool. A route that names files cannot be reused either, because an error in
// such a file must point to the route's current line.
func (r *Route) isSelfContained() bool {
	return r.Promote == nil && r.Prefer == nil && r.Files == nil && r.AccelRedirect == nil && !r.MatchesByFile() && !r.respondsWithFile() &&
		!slices.ContainsFunc(r.Filters, func(f FilterSpec) bool { return len(f.files) > 0 })
}

// previousRoutes returns the routes in Options.Previous whose own values need not be validated again. The map's key is
// the digest of a route's text.
func (v *validator) previousRoutes() map[textDigest]*Route {
	previous := v.options.Previous
	if previous == nil || previous.ProxyHeaders != v.config.ProxyHeaders || previous.GeoIP != v.config.GeoIP {
		return nil
	}
	known := make(map[textDigest]*Route, len(previous.Routes))
	for _, r := range previous.Routes {
		if r.text != (textDigest{}) {
			known[r.text] = r
		}
	}
	return known
}

// isStillValid reports whether this document still has everything that a reused route refers to.
func (v *validator) isStillValid(r *Route) bool {
	noPool := func(name string) bool { return v.poolOf[name] == nil }
	if r.Pool != "" && noPool(r.Pool) || slices.ContainsFunc(r.Split, func(s WeightedRef) bool { return noPool(s.Pool) }) {
		return false
	}
	noListener := func(name string) bool {
		l := v.listenerOf[name]
		return !isFurtherListener(name) && (l == nil || !l.Protocol.HasRoutes())
	}
	if slices.ContainsFunc(r.Match.Listener, noListener) {
		return false
	}
	for i := range r.Filters {
		f, cluster := &r.Filters[i], v.config.Cluster
		if slices.ContainsFunc(f.pools, noPool) || f.role.Has(CountsInCluster) && (cluster == nil || !cluster.CacheBind().IsValid()) {
			return false
		}
		for m := range f.matches {
			if slices.ContainsFunc(m.Listener, noListener) {
				return false
			}
		}
	}
	return true
}

// isFurtherListener reports whether splitListeners generated this name for an additional bind address, as in web:8080.
func isFurtherListener(name string) bool { return strings.Contains(name, ":") }

// movedTo returns the route with its position set to file and line. If nothing changes, the result is the same pointer,
// which is how workers recognise an unchanged route.
func (r *Route) movedTo(file string, line int) *Route {
	split := slices.ContainsFunc(r.Match.Listener, isFurtherListener)
	if r.File == file && r.Line == line && !split {
		return r
	}
	moved := *r
	moved.File, moved.Line = file, line
	if split {
		moved.Match.Listener = slices.DeleteFunc(slices.Clone(r.Match.Listener), isFurtherListener)
	}
	return &moved
}

// isWrittenLike is a quick test for equal routes. It compares only the digests of their texts, and their listeners. If
// it returns true, the routes have the same settings. If it returns false, they may still be equal.
func (r *Route) isWrittenLike(other *Route) bool {
	return r == other || r.text == other.text && r.text != textDigest{} && slices.Equal(r.Match.Listener, other.Match.Listener)
}
