package config

import (
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/l7/setting"
)

// File is the type of a setting that names a file. Config.Files lists the file, so the
// supervisor reads it and passes the content to the workers, which open no files.
type File = setting.File

// Source is the type of a setting that is either the URL of an HTTP server or a file name.
type Source struct {
	URL  *url.URL // nil if File is set
	File File
}

// PoolRef is the type of a setting that names a pool. A document without this pool is rejected.
type PoolRef = setting.Pool

// Files returns the names of the files in the filter's settings. They are known only after
// the check by Options.Filters.
func (f *FilterSpec) Files() (names []string, known bool) {
	for _, file := range f.files {
		names = append(names, file.name)
	}
	return names, f.checked
}

// Destinations returns the names of the pools to which the filter may send the client's request. Normally these are all
// pools in the filter's settings. A filter that authorises requests only consults its pools, so it has no destinations.
// The result is also empty if the configuration was parsed without Options.Filters.
func (f *FilterSpec) Destinations() []string {
	if f.role.Has(Authorizes) {
		return nil
	}
	return f.pools
}

// uses is a record of what one filter refers to, such as files and pools, and what it declares, such as its roles. The
// record is filled in while the filter decodes its settings. For this purpose, each filter gets its own copy of the
// document, with a pointer to its record.
type uses struct {
	path     string // the filter's key path, "filters.NAME", for looking up error hints
	files    []fileName
	fileUse  fileUse
	skipped  error // see Node.Skips
	pools    []Node
	fields   []fieldUse
	searches []string
	role     Role
	reserved ReservedFields
	shared   sharedState
	texts
	contents map[string][]byte // nil until the files have been read
	parsed   ParsedFiles       // may be nil
	// If this is set, Node.Decode decodes nothing. It only stores the Go type of its target here.
	settings *reflect.Type
}

// fieldUse is a header name in a filter's settings, with its position.
type fieldUse struct {
	at   Node
	name string
}

// GoesBy declares that a filter depends on a request header. Call it on the YAML node that names the header. The
// configuration is then rejected if it removes this header from all requests.
func (n Node) GoesBy(field string) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.fields = append(n.doc.uses.fields, fieldUse{n, field})
	}
}

// Searches declares that a filter runs a regular expression; see Config.ExpressionNotes.
func (n Node) Searches(expression string) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.searches = append(n.doc.uses.searches, expression)
	}
}

// sharedState holds the arguments of Shares.
type sharedState struct {
	at          Node
	name, terms string
}

// Shares declares that the filter uses named, shared state. For example, two rate_limit filters with the same name
// share one limit. Call Shares on the YAML node that holds the name.
//
// Filters that share state must agree on its settings. Pass these settings in `terms`, as YAML text. The configuration
// is rejected if the filters pass different texts.
func (n Node) Shares(name, terms string) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.shared = sharedState{n, name, terms}
	}
}

// Role is a set of a filter's properties that affect other filters and routes. Each filter declares its own roles, so
// neither this package nor the proxy depends on the name under which a program registers the filter.
type Role uint32

// The roles. In the comments below, "it" is the filter. A filter that authorizes or identifies must precede a filter
// that caches.
const (
	Authorizes       Role = 1 << iota // it rejects clients
	Identifies                        // it identifies the user, so the backend's response may differ per user
	Caches                            // it is a cache, so on a hit the later filters do not run
	CountsInCluster                   // it counts across the cluster, so it must reach the other nodes
	RewritesPath                      // the backend gets a different path from the one that selected the route
	AddsNoRights                      // it gives a request no additional rights at the backend
	Connects                          // it accepts or rejects connections, so it also works on tcp and tls listeners
	OnlyConnects                      // it handles connections only
	MayGuard                          // it may treat clients differently, and has not set Filter.Cacheable
	Picks                             // it selects backends, so its route needs no pool
	Certifies                         // it supplies certificates, so its listener needs no files
	PerRequest                        // it gives each response a value that a cache must not repeat
	SelectsPool                       // it may select a pool that the program adds later, so its route needs none
	Handles                           // it serves requests in place of a pool
	BlocksUpstream                    // its Upstream phase may block, so a cache cannot run it to build a key
	Authenticates                     // it asks clients for credentials
	LimitsRate                        // it only limits how many requests pass
	Challenges                        // it orders the queue of the pool by a cookie
	AlwaysChallenges                  // it asks for that cookie without an overload too
	LimitsBody                        // it limits the size of the request's body, and grants nothing
)

// Has reports whether r includes one of the roles in other.
func (r Role) Has(other Role) bool { return r&other != 0 }

// Declare declares the roles of the filter to which the node belongs.
func (n Node) Declare(r Role) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.role = r
	}
}

// Role returns the roles that the filter has declared. There are none if Options.Filters was nil.
func (f *FilterSpec) Role() Role { return f.role }

// ReservedFields names the request headers that filters set, and that the proxy therefore removes before routing.
type ReservedFields struct {
	Identity  []string // no client or proxy may send these
	Verified  []string // those in Identity that the conditions of later filters can test
	FromProxy []string // only trusted proxies may send these
	// Discards holds name patterns for the headers that the filter removes. For a listener's filter, the proxy removes
	// these headers from the listener's requests before routing. For a route's filter, they stay until the filter runs.
	Discards []string
	Copies   []string // exceptions to Discards
	// Sets lists the headers that the filter sets. Some of them may tell the backend who the client is (see
	// FilterConditions.Marks). As with Identity, no client may send those.
	Sets []string
}

// Reserve declares the reserved headers of the filter to which the node belongs.
func (n Node) Reserve(r ReservedFields) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.reserved = r
	}
}

// Reserved returns the headers that the filter has declared. There are none if Options.Filters was nil.
func (f *FilterSpec) Reserved() ReservedFields {
	r := f.reserved
	if f.IsConditional() {
		// Do not remove the headers before routing, because at that point it is not known whether the filter applies.
		r.Discards = nil
	}
	return r
}

// Reserved returns the Identity and FromProxy headers of all filters, possibly with duplicates. There are none if
// Options.Filters was nil.
func (c *Config) Reserved() (all ReservedFields) {
	for f := range c.allFilters {
		all.Identity = append(all.Identity, f.reserved.Identity...)
		all.Identity = append(all.Identity, f.Marks(f.reserved.Sets, &c.Trusted)...)
		all.FromProxy = append(all.FromProxy, f.reserved.FromProxy...)
	}
	return all
}

// Marks takes the headers that a filter sets, and returns those that tell the backend who the client is. For example, a
// filter may set X-Staff only for the office network. X-Staff is then a mark, and other clients must not be able to
// send it themselves.
//
// A filter sets marks only if its conditions require a certain client address, header, cookie or parameter. All headers
// that it sets then count as marks, with two exceptions: headers that the conditions themselves test, and the header in
// which trusted proxies pass the client's address.
func (c *FilterConditions) Marks(sets []string, trusted *TrustedProxies) []string {
	if len(sets) == 0 || !c.IsConditional() {
		return nil
	}
	var required, excluded []Conditions
	for _, m := range c.When {
		required, excluded = append(required, m.Conditions), append(excluded, m.Not...)
	}
	for _, m := range c.Unless {
		required, excluded = append(required, m.Not...), append(excluded, m.Conditions)
	}
	if !slices.ContainsFunc(required, func(m Conditions) bool { return m.TestsAddress() || m.TestsFields() || len(m.Query) > 0 }) {
		return nil
	}
	read := []string{trusted.Header}
	for _, m := range slices.Concat(required, excluded) {
		read = slices.AppendSeq(read, maps.Keys(m.Header))
	}
	return slices.DeleteFunc(slices.Clone(sets), func(name string) bool {
		return slices.ContainsFunc(read, func(other string) bool { return strings.EqualFold(name, other) })
	})
}

func isCache(f FilterSpec) bool { return f.role.Has(Caches) }

// allFilters returns the filters of all listeners and routes.
func (c *Config) allFilters(yield func(*FilterSpec) bool) {
	for _, l := range c.Listeners {
		for i := range l.Filters {
			if !yield(&l.Filters[i]) {
				return
			}
		}
	}
	for _, r := range c.Routes {
		for i := range r.Filters {
			if !yield(&r.Filters[i]) {
				return
			}
		}
	}
}

// through returns a copy of n that is tied to u. When a filter decodes its settings from the copy, the files and pools
// that they name are recorded in u.
func (n Node) through(u *uses) Node {
	if n.doc == nil {
		return n
	}
	doc := *n.doc
	doc.uses = u
	return Node{&doc, n.node}
}

// WithFiles returns a copy of the node that carries the contents of the files in the settings, keyed by file name.
// Filters are built from such a copy. Those that get the same `parsed`, which may be nil, parse each file once.
func (n Node) WithFiles(contents map[string][]byte, parsed ParsedFiles) Node {
	if contents == nil {
		contents = map[string][]byte{}
	}
	return n.through(&uses{contents: contents, parsed: parsed})
}

func (d *decoder) file(n ast.Node, f *File) {
	name, ok := scalarText(n)
	if !ok || name == "" {
		d.errorf(n, CodeType, "", "this is %s; it must be the name of a file", kindOf(n))
		return
	}
	f.Name = name
	u := d.doc.uses
	if u == nil {
		return
	}
	u.files = append(u.files, fileName{name: name, at: *d.doc.errorNode(n, "", "", "")})
	if u.contents == nil {
		return
	}
	f.Content, f.Read = u.contents[name]
	if !f.Read {
		d.errorf(n, CodePath, "", "file %q was not read", name)
	}
}

// httpURL parses the URL of an HTTP server. It rejects a URL with a password, because URLs appear in logs and in the
// status.
func httpURL(text string) (u *url.URL, ok bool) {
	u, err := url.Parse(text)
	return u, err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != "" && u.User == nil
}

func (s *Source) decodeNode(d *decoder, n ast.Node) {
	text, _ := scalarText(n)
	if !strings.Contains(text, "://") {
		d.file(n, &s.File)
		return
	}
	u, ok := httpURL(text)
	if !ok {
		d.errorf(n, CodeText, "write https://HOST/PATH or the name of a file", "%s is not the URL of an HTTP server", quote(text))
		return
	}
	s.URL = u
}

func (d *decoder) poolRef(n ast.Node, p *PoolRef) {
	name, ok := scalarText(n)
	if !ok {
		d.errorf(n, CodeType, "", "this is %s; it must be the name of a pool", kindOf(n))
		return
	}
	*p = PoolRef(name)
	if u := d.doc.uses; u != nil {
		u.pools = append(u.pools, Node{d.doc, n})
	}
}

// Bounds for the cost parameter of bcrypt. lbctl creates hashes with at least MinPasswordCost (about 50 ms on one
// core). basic_auth accepts hashes with at most MaxPasswordCost (about a second).
const (
	MinPasswordCost = 10
	MaxPasswordCost = 14
)
