package config

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

// noteCode is the Code of an Error that is only a note, that is, a warning about a valid configuration.
const noteCode = "note:"

// maxNotes bounds the notes for a document, because each note requires parsing a route again.
const maxNotes = 100

// notes reports valid settings that are probably mistakes.
func (v *validator) notes() {
	if v.options.Notes == nil || len(v.errs) > 0 {
		return
	}
	v.config.noted = v.newNoted()
	v.noteListeners()
	v.noteTrace()
	v.noteShadowed()
	v.noteChangedHeaders()
	for _, r := range v.config.Routes {
		v.noteRoute(r)
	}
	v.notePools()
	*v.options.Notes = v.config.Notes()
	slices.SortStableFunc(*v.options.Notes, func(a, b *Error) int {
		return cmp.Or(cmp.Compare(a.File, b.File), a.Line-b.Line, a.Column-b.Column)
	})
}

// note adds a note at a field outside the routes.
func (v *validator) note(at any, hint, format string, args ...any) {
	if v.places[at].doc == nil && v.hasRoomForNotes() {
		v.needsAll = true // the parser skipped this field's pool, so ask for a full parse to get the position
	}
	v.noteNode(v.places[at], hint, format, args...)
}

// noteIn adds a note at a field of a route.
func (v *validator) noteIn(r *Route, field func(*Route) any, hint, format string, args ...any) {
	if v.hasRoomForNotes() {
		v.noteNode(v.config.placeIn(r, field), hint, format, args...)
	}
}

func (v *validator) noteNode(place Node, hint, format string, args ...any) {
	if v.hasRoomForNotes() {
		v.config.noted.notes = append(v.config.noted.notes, place.note(fmt.Sprintf(format, args...), hint))
	}
}

func (v *validator) hasRoomForNotes() bool { return len(v.config.noted.notes) < maxNotes }

func (v *validator) noteListeners() {
	for _, l := range v.config.Listeners {
		served := func(r *Route) bool { return r.Match.takes(l) }
		if l.Protocol.HasRoutes() && !slices.ContainsFunc(v.config.Routes, served) {
			v.note(&l.Name, "add a route: - pool: NAME", "listener %q has no route: it answers every request with 404", l.Name)
		}
		if p := v.poolOf[l.Pool]; p != nil && (p.Sticky != nil || p.Hash != nil && !p.Hash.Client) {
			v.note(&l.Pool, "write balance: maglev without hash, to keep each client on one backend",
				"the connections of listener %q have no requests, so sticky and hash of pool %q do not apply to them", l.Name, p.Name)
		}
		if l.Protocol == ListenTLS && l.Bind.Port() == 5432 && !l.ServesPostgres() {
			v.note(&l.Name, "write alpn: postgresql in tls, without passthrough; or protocol: tcp, if the servers have the certificates",
				"listener %q rejects the default negotiation of PostgreSQL clients", l.Name)
		}
	}
}

// takes reports whether requests to a listener can match m.
func (m *Match) takes(l *Listener) bool {
	return l.Protocol.HasRoutes() && (len(m.Listener) == 0 || slices.Contains(m.Listener, l.Name))
}

func (v *validator) noteRoute(r *Route) {
	for _, path := range r.Match.Path {
		if rest, ok := strings.CutPrefix(path, "~/"); ok && rest != "" {
			v.noteIn(r, func(r *Route) any { return &r.Match.Path }, "write ~^/"+rest+" for the beginning only, or ~.*/"+
				rest+" if that is intended",
				"this expression matches anywhere in a path, such as /x/%s", rest)
		}
	}
	for name, values := range r.Match.Header {
		if strings.EqualFold(name, "cookie") && len(values) > 0 && !strings.HasPrefix(values[0], "~") &&
			!strings.HasPrefix(values[0], containsMark) {
			v.noteNode(v.config.placeIn(r, func(r *Route) any { return &r.Match.Header }).key(name), "write cookie: { NAME: VALUE }",
				"this matches only requests that have no other cookie")
		}
	}
	v.noteNot(r)
	if r.Respond != nil && placeholder.IsIn(r.Respond.Body) {
		v.noteIn(r, func(r *Route) any { return &r.Respond.Body }, "write text in place of body", "placeholders are not expanded in body")
	}
	if !r.Timeout.DefaultTotal && r.Timeout.Request > r.Timeout.Total {
		v.noteIn(r, func(r *Route) any { return &r.Timeout.Total },
			"", "total would end requests before the request timeout, which is %s", r.Timeout.Request)
	}
}

// noteChangedHeaders warns about conditions on a header that an earlier filter sets or removes. Conditions see the
// header as the client sent it. That surprises users of HAProxy, where rules run in order and so would see the changed
// header.
func (v *validator) noteChangedHeaders() {
	for _, l := range v.config.Listeners {
		v.noteChangedFor(l.Filters, nil)
	}
	for _, r := range v.config.Routes {
		var before []FilterSpec
		for _, l := range v.config.Listeners {
			for i := range l.Filters {
				// Skip listener filters that have no conditions. The headers that they discard are removed before
				// routing, so later conditions do see that change.
				if f := &l.Filters[i]; f.IsConditional() && r.Match.takes(l) {
					before = append(before, *f)
				}
			}
		}
		v.noteChanged(func() Node { return v.config.placeIn(r, func(r *Route) any { return &r.Match }) }, &r.Match, before)
		v.noteChangedFor(r.Filters, before)
	}
}

func (v *validator) noteChangedFor(filters, before []FilterSpec) {
	for i := range filters {
		for m := range filters[i].matches {
			v.noteChanged(func() Node { return v.config.placeOf(&filters[i]) }, m, slices.Concat(before, filters[:i]))
		}
	}
}

func (v *validator) noteChanged(at func() Node, m *Match, before []FilterSpec) {
	if len(before) == 0 || m.TestsAddress() {
		return
	}
	for _, name := range m.headers() {
		if name == "x-forwarded-for" || name == "x-forwarded-proto" || name == "x-forwarded-host" {
			continue // no warning, because only a trusted proxy can send these headers
		}
		matches := func(pattern string) bool { ok, _ := path.Match(strings.ToLower(pattern), name); return ok }
		if i := slices.IndexFunc(before, func(f FilterSpec) bool { return slices.ContainsFunc(f.reserved.Discards, matches) }); i >= 0 {
			v.noteNode(at(), "add client to the condition, or move "+before[i].Name+" after it if any client may send the header",
				"this condition compares header %q before %s changes it", name, before[i].Name)
		}
	}
}

// noteNot warns about a condition of the form `not: { A, B }`. It looks as if it excluded both A and B, but it excludes
// only requests that match A and B at once. So the route may forward more requests to its pool than intended. An
// operator who really means this can write `not: [{ A, B }]`, which gets no warning.
func (v *validator) noteNot(r *Route) {
	not := &r.Match.Not
	if len(*not) != 1 || r.Pool == "" && len(r.Split) == 0 {
		return
	}
	conditions := conditionTexts(&(*not)[0], withoutValues)
	if len(conditions) < 2 {
		return
	}
	place := v.config.placeIn(r, func(r *Route) any { return &r.Match.Not })
	if _, isList := place.node.(*ast.SequenceNode); !isList {
		v.noteNode(place, "write not: [{ A }, { B }] to exclude each; or not: [{ A, B }] if that is intended",
			"this route forwards a request that meets only some of these conditions: %s", strings.Join(conditions, ", "))
	}
}

// notePools adds the notes about pools.
//
// A note points to a position in the text, and a pool reused from an earlier parse has no positions. So if a pool gets
// a note, notePools prevents the next parse from reusing it. A reused pool therefore had no notes last time, and its
// failover and check settings need not be examined again.
func (v *validator) notePools() {
	used, picking := v.usedPools(), v.config.PickingPools()
	anyMayBeUsed := false
	for f := range v.config.allFilters {
		anyMayBeUsed = anyMayBeUsed || f.role.Has(SelectsPool)
	}
	for _, p := range v.config.Pools {
		before := len(v.config.Notes())
		if p.Backends != nil && len(p.Backends) == 0 && p.ListsAllBackends() && p.Fallback == "" && used[p.Name] && !picking[p.Name] {
			v.note(&p.Backends, "write backends: [ADDRESS]", "pool %q has no backends: its requests get 503", p.Name)
		}
		if !used[p.Name] && !anyMayBeUsed {
			v.note(&p.Name, "", "no route, listener or service uses pool %q", p.Name)
		}
		if !v.isShared(p) {
			v.noteFailover(p)
			v.noteCheck(p)
		}
		weighs := func(b *Backend) bool { return b.Weight > 0 }
		if len(p.Backends) > 0 && p.ListsAllBackends() && !slices.ContainsFunc(p.Backends, weighs) {
			v.note(&p.Backends, "", "every backend of pool %q has weight 0: none gets requests", p.Name)
		}
		if piece := v.pieces[p]; piece != nil && len(v.config.Notes()) > before {
			delete(v.config.pieces, piece.digest)
		}
	}
}

func (v *validator) usedPools() map[string]bool {
	used := v.config.ProxiedPools()
	for _, s := range v.config.Services {
		used[s.Pool] = true
	}
	return used
}

// ProxiedPools returns the names of the pools that routes, filters, listeners and fallbacks use.
func (c *Config) ProxiedPools() map[string]bool {
	used := map[string]bool{}
	for _, r := range c.Routes {
		used[r.Pool] = true
		for _, s := range r.Split {
			used[s.Pool] = true
		}
	}
	for f := range c.allFilters {
		for _, name := range f.pools {
			used[name] = true
		}
	}
	for _, l := range c.Listeners {
		used[l.Pool] = true
		for _, pools := range []map[string]string{l.ServerNames, l.Passthrough} {
			for _, pool := range pools {
				used[pool] = true
			}
		}
	}
	for _, p := range c.Pools {
		if p.Fallback != "" {
			used[p.Fallback] = true
		}
	}
	return used
}
