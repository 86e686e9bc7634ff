package render

import (
	"cmp"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"slices"
	"unsafe"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// ownFilter is the name in the text of all filters that are Go values.
const ownFilter = "func"

// Builders returns what the text needs besides the stock filters.
func (d *Document) Builders() map[string]l7.Builder {
	return map[string]l7.Builder{ownFilter: func(s l7.Settings) (l7.Filter, error) {
		var ref struct {
			Number uint32 `yaml:"number" need:"true"`
			Name   string `yaml:"name"` // for readers of lbctl config show
		}
		if err := s.Decode(&ref); err != nil {
			return l7.Filter{}, err
		}
		if int(ref.Number) >= len(d.filters) {
			return l7.Filter{}, s.Errorf("this program has no filter %d", ref.Number)
		}
		return d.filters[ref.Number], nil
	}}
}

// fieldFilter stands for a function in a field other than Filters.
type fieldFilter struct {
	l7.Filter
	place string
}

// withFilters returns a struct in which such functions have become filters.
func (w *writer) withFilters(place string, v any) any {
	switch v := v.(type) {
	case public.Listener:
		if v.TLS != nil && v.TLS.GetCertificate != nil {
			f := l7.Filter{Name: "GetCertificate", Certificate: v.TLS.GetCertificate, Borrows: true, ReadOnly: true}
			v.Filters = append(slices.Clip(v.Filters), fieldFilter{f, place + ".TLS.GetCertificate"})
		}
		return v
	case public.Route:
		w.match = v.Match
		if v.Handler == nil {
			return v
		}
		if v.Pool != "" || v.Split != nil || v.Redirect != nil || v.Respond != nil || v.Files != nil {
			w.errorf(place+".Handler", "the route also has another target; keep one of Handler, Pool, Split, Files, Redirect and Respond")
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
			w.errorf(place, "a Conditional cannot contain another one; set When and Unless in the same")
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

// reference writes the number of a program's filter.
func (w *writer) reference(indent, place string, f l7.Filter) {
	f.Name = cmp.Or(f.Name, functionName(f))
	keepFirst(w.seen, "Start", &f.Start)
	keepFirst(w.seen, "Run", &f.Run)
	keepFirst(w.seen, "Gauges", &f.Gauges)
	fmt.Fprintf(w.layout, "%q %q %#v\n", place, f.Name, w.match)
	w.line(indent, place, fmt.Sprintf("%s: { number: %d, name: %s }", ownFilter, len(w.filters), w.quote(place, f.Name)))
	w.filters = append(w.filters, f)
}

// functionName returns the name of the last function of a filter, such as main.checkToken.
func functionName(f l7.Filter) string {
	name := ownFilter
	for field, v := range reflect.ValueOf(f).Fields() {
		if v.Kind() == reflect.Func && !v.IsNil() && field.Name != "Movable" {
			name = path.Base(runtime.FuncForPC(v.Pointer()).Name())
		}
	}
	return name
}

// sharedFunc identifies a function value in a field of l7.Filter.
type sharedFunc struct {
	field   string
	closure unsafe.Pointer
}

// keepFirst removes a function that an earlier filter has in the same field. Go cannot compare functions, and
// reflect.Value.Pointer is the same for all closures of one literal. But a function value is a pointer to its closure,
// which its copies share.
func keepFirst[F any](seen map[sharedFunc]bool, field string, f *F) {
	id := sharedFunc{field, *(*unsafe.Pointer)(unsafe.Pointer(f))}
	if seen[id] {
		var none F
		*f = none
	}
	seen[id] = true
}
