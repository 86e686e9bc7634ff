package render

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"unsafe"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// nameInText returns the name under which a program's own filter appears in the rendered YAML and in lbctl. The added
// "()" keeps it from colliding with the name of a built-in filter.
func nameInText(f l7.Filter) string { return f.Name + "()" }

// Builders returns a builder for each of the program's own filters. The rendered YAML refers to these filters as well
// as to the built-in ones.
func (d *Document) Builders() map[string]l7.Builder {
	all := map[string]l7.Builder{}
	for _, f := range d.filters {
		all[nameInText(f)] = d.build
	}
	return all
}

func (d *Document) build(s l7.Settings) (l7.Filter, error) {
	var id string
	if err := s.Decode(&id); err != nil {
		return l7.Filter{}, err
	}
	f, ok := d.filters[id]
	if !ok {
		return f, s.Errorf("this program has no filter %s", id)
	}
	return f, nil
}

// fieldFilter wraps a function field, such as Route.Handler, so that it can be rendered like an entry of Filters.
type fieldFilter struct {
	l7.Filter
	place string
}

// withFilters returns a copy of a Listener or Route in which GetCertificate or Handler has been turned into a filter.
// It returns other values unchanged.
func (w *writer) withFilters(place string, v any) any {
	switch v := v.(type) {
	case public.Listener:
		w.owner = place
		if v.TLS != nil && v.TLS.GetCertificate != nil {
			f := stock.Extend(l7.Filter{Name: "GetCertificate"}, stock.Extras{Certificate: v.TLS.GetCertificate})
			v.Filters = append(slices.Clip(v.Filters), fieldFilter{f, place + ".TLS.GetCertificate"})
		}
		return v
	case public.Route:
		// JSON follows pointers, whose addresses differ between processes. A Match has nothing that JSON cannot encode.
		match, _ := json.Marshal(v.Match)
		w.owner = string(match)
		if v.Handler == nil {
			return v
		}
		if v.Pool != "" || v.Split != nil || v.Redirect != nil || v.Respond != nil || v.Files != nil {
			w.errorf(place+".Handler", "the route also has another target; keep one of Handler, Pool, Split, Files, Redirect and Respond")
		}
		if slices.ContainsFunc(v.Filters, func(f public.Filter) bool { _, is := f.(public.Cache); return is }) {
			// The parser rejects this too, but its advice does not fit a field.
			w.errorf(place+".Handler", "clients would get stored responses without passing it, or a login inside it; "+
				"if it treats all clients alike, write f := nethttp.Handler(h); f.Cacheable = true, and put f last in Filters instead")
		}
		f := nethttp.Handler(v.Handler)
		f.Name = "Handler"
		v.Filters = append(slices.Clip(v.Filters), fieldFilter{f, place + ".Handler"})
		return v
	}
	return v
}

func (w *writer) filter(indent, place string, f public.Filter) {
	v := reflect.Indirect(reflect.ValueOf(f))
	if !v.IsValid() {
		w.errorf(place, "the filter is nil")
		return
	}
	switch value := v.Interface().(type) {
	case l7.Filter:
		w.reference(indent, place, value)
	case fieldFilter:
		w.reference(indent, value.place, value.Filter)
	case public.Conditional:
		switch value.Filter.(type) {
		case public.Conditional, *public.Conditional:
			w.errorf(place, "a Conditional cannot contain another one; set When and Unless in the same Conditional")
			return
		}
		w.filter(indent, place+".Filter", value.Filter)
		w.fields(indent, place, v)
	default:
		if v.Type().PkgPath() != reflect.TypeFor[public.Config]().PkgPath() {
			w.errorf(place, "%T is neither an l7.Filter nor a filter of package config", f)
			return
		}
		w.line(indent, place, f.FilterName()+":")
		w.value(indent+"  ", place, v, "")
	}
}

// reference writes the YAML line that stands for one of the program's own filters. The line has the filter's name and
// an ID.
//
// The cache uses this line to tell the responses of different routes apart. Cached responses survive upgrades, so the
// ID must be the same in the next build. It is therefore derived only from the filter's own route or listener. Adding a
// route with other conditions does not change it.
func (w *writer) reference(indent, place string, f l7.Filter) {
	f.Name = cmp.Or(f.Name, functionName(f))
	keepFirst(w.seen, "Start", &f.Start)
	keepFirst(w.seen, "Run", &f.Run)
	digest := sha256.Sum256([]byte(w.owner))
	w.counts[digest]++
	id := fmt.Sprintf("%x-%d", digest[:8], w.counts[digest])
	w.layout = append(w.layout, id+" "+f.Name)
	w.line(indent, place, fmt.Sprintf("%s: %q", w.quote(place, nameInText(f)), id))
	w.filters[id] = f
}

// functionName returns a default name for a filter, such as main.checkToken. This is the Go name of a function in one
// of f's fields. If several fields are set, the last one wins.
func functionName(f l7.Filter) string {
	name := "func"
	for _, v := range reflect.ValueOf(f).Fields() {
		if v.Kind() == reflect.Func && !v.IsNil() {
			name = strings.TrimSuffix(path.Base(runtime.FuncForPC(v.Pointer()).Name()), "-fm") // the suffix of method values
		}
	}
	return name
}

// sharedFunc identifies a function value in a field of l7.Filter.
type sharedFunc struct {
	field   string
	closure unsafe.Pointer
}

// keepFirst sets *f to nil if an earlier filter has the same function in the same field. Go cannot compare functions,
// and reflect.Value.Pointer is the same for all closures of one literal. keepFirst therefore compares the addresses of
// the closures: a function value is a pointer to its closure, and copies of the value share that pointer.
func keepFirst[F any](seen map[sharedFunc]bool, field string, f *F) {
	id := sharedFunc{field, *(*unsafe.Pointer)(unsafe.Pointer(f))}
	if seen[id] {
		var none F
		*f = none
	}
	seen[id] = true
}
