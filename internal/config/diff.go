package config

import (
	"cmp"
	"encoding"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

// This file lists the differences between two configurations, as `lbctl` shows them.

// ChangeKind is the kind of a change.
type ChangeKind string

// The kinds of changes.
const (
	Added   ChangeKind = "added"
	Removed ChangeKind = "removed"
	Changed ChangeKind = "changed"
	Moved   ChangeKind = "moved" // Old and New are the route's positions
)

// Change is one difference between two configurations.
type Change struct {
	Kind ChangeKind `json:"kind"`
	// Path names the changed key, such as pools.app.backends.127.0.0.1:9001.weight or routes.api.pool. A route without
	// a name is numbered from 1, as in routes.2.pool.
	Path string `json:"path"`
	Old  string `json:"old,omitempty"`
	New  string `json:"new,omitempty"`
	// Backend is set when the change adds, removes or changes a backend.
	Backend *terms.BackendID `json:"backend,omitempty"`
}

func (c Change) String() string {
	switch {
	case c.Kind == Moved:
		return fmt.Sprintf("moved %s from position %s to %s", c.Path, c.Old, c.New)
	case c.Kind == Changed && c.Old+c.New != "":
		return fmt.Sprintf("%s %s: %s -> %s", c.Kind, c.Path, cmp.Or(c.Old, `""`), cmp.Or(c.New, `""`))
	case c.Old+c.New != "":
		return fmt.Sprintf("%s %s: %s", c.Kind, c.Path, c.Old+c.New)
	}
	return fmt.Sprintf("%s %s", c.Kind, c.Path)
}

// Diff lists the changes from old to new, including defaults, in the order of the fields. It identifies objects and
// routes by name, and backends by address. The list is empty only if the two configurations are Equal. A nil Config
// counts as an empty configuration.
func Diff(old, new *Config) []Change {
	d := differ{}
	if old == nil {
		old = &Config{}
	}
	if new == nil {
		new = &Config{}
	}
	d.values("", reflect.ValueOf(*old), reflect.ValueOf(*new))
	return d.changes
}

// differ walks two values of one type.
type differ struct {
	changes []Change
	pool    string // the pool that is being compared
	backend string
}

// secretPath matches the paths of API keys and passwords, which must not appear in deployment logs.
var secretPath = regexp.MustCompile(`^trace\.headers\.|^pools\..*\.check\.(headers\.|(send|steps|\w+\.password)$)`)

func (d *differ) add(kind ChangeKind, path, old, new string) {
	if secretPath.MatchString(path) {
		old, new = hidden(old), hidden(new)
	}
	c := Change{Kind: kind, Path: path, Old: old, New: new}
	if d.backend != "" {
		c.Backend = &terms.BackendID{Pool: d.pool, Address: d.backend}
	}
	d.changes = append(d.changes, c)
}

func hidden(secret string) string {
	if secret == "" {
		return ""
	}
	return "(hidden)"
}

func (d *differ) values(path string, old, new reflect.Value) {
	if text, scalar := scalarString(old); scalar {
		if other, _ := scalarString(new); text != other {
			d.add(Changed, path, text, other)
		}
		return
	}
	switch old.Kind() {
	case reflect.Pointer:
		d.pointers(path, old, new)
	case reflect.Struct:
		d.structs(path, old, new)
	case reflect.Map:
		d.maps(path, old, new)
	case reflect.Slice:
		d.slices(path, old, new)
	}
}

// object compares two objects key by key. If the objects are unequal but no single key differs, it reports the whole
// object as changed, so that no change is ever hidden.
func (d *differ) object(path string, old, new reflect.Value) {
	if equal(old, new) {
		return
	}
	known := len(d.changes)
	d.values(path, old, new)
	if len(d.changes) == known {
		d.add(Changed, path, "", "")
	}
}

func (d *differ) structs(path string, old, new reflect.Value) {
	for _, k := range keysOf(old.Type()) {
		at, a, b := join(path, k.name), old.FieldByIndex(k.index), new.FieldByIndex(k.index)
		switch {
		case a.Kind() == reflect.Slice:
			d.values(at, a, b)
			if isOrdered(new, b) {
				d.order(at, a, b)
			}
		case k.isOmitted(old) == k.isOmitted(new) || !equal(a, b):
			d.object(at, a, b)
		case k.isOmitted(new):
			d.add(Changed, at, canonical(a), "default")
		default:
			d.add(Changed, at, "default", canonical(b))
		}
	}
}

// order reports a change if the objects that are in both lists appear in a different order.
func (d *differ) order(path string, old, new reflect.Value) {
	identity := identityOf(old.Type().Elem())
	if identity == nil {
		return
	}
	common := func(list, other reflect.Value) string {
		inOther := map[string]bool{}
		for _, v := range elements(other) {
			inOther[identity(v)] = true
		}
		var names []string
		for _, v := range elements(list) {
			if inOther[identity(v)] {
				names = append(names, identity(v))
			}
		}
		return strings.Join(names, ", ")
	}
	if a, b := common(old, new), common(new, old); a != b {
		d.add(Changed, path, a, b)
	}
}

func join(path, key string) string {
	if path == "" {
		return key
	}
	return path + "." + key
}

func (d *differ) pointers(path string, old, new reflect.Value) {
	switch {
	case old.IsNil() && new.IsNil():
	case old.IsNil():
		d.whole(Added, path, new.Elem())
	case new.IsNil():
		d.whole(Removed, path, old.Elem())
	default:
		d.values(path, old.Elem(), new.Elem())
	}
}

// whole reports an object that is added or removed, and each of its backends.
func (d *differ) whole(kind ChangeKind, path string, v reflect.Value) {
	text, _ := scalarString(v)
	if kind == Added {
		d.add(kind, path, "", text)
	} else {
		d.add(kind, path, text, "")
	}
	p, ok := v.Interface().(Pool)
	if !ok {
		return
	}
	for _, b := range p.Backends {
		d.pool, d.backend = p.Name, b.Address
		d.add(kind, join(path, "backends."+b.Address), "", "")
	}
	d.pool, d.backend = "", ""
}

func (d *differ) maps(path string, old, new reflect.Value) {
	names := map[string]bool{}
	for _, m := range []reflect.Value{old, new} {
		for _, k := range m.MapKeys() {
			names[k.String()] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		key := reflect.ValueOf(name)
		a, b := old.MapIndex(key), new.MapIndex(key)
		switch {
		case !a.IsValid():
			d.whole(Added, join(path, name), b)
		case !b.IsValid():
			d.whole(Removed, join(path, name), a)
		default:
			d.values(join(path, name), a, b)
		}
	}
}

// slices compares lists of objects by identity, and other lists as a whole.
func (d *differ) slices(path string, old, new reflect.Value) {
	switch identity := identityOf(old.Type().Elem()); {
	case identity != nil:
		d.byIdentity(path, elements(old), elements(new), identity)
	case old.Type().Elem() == reflect.TypeFor[*Route]():
		d.routes(old.Interface().([]*Route), new.Interface().([]*Route))
	case !equal(old, new):
		d.add(Changed, path, listString(old), listString(new))
	}
}

// identityOf returns the function that identifies list elements of type t, or nil if they are compared by position.
func identityOf(t reflect.Type) func(reflect.Value) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t == reflect.TypeFor[BGPPeer]() {
		return func(v reflect.Value) string { return v.Interface().(BGPPeer).Name() }
	}
	name := nameFields[t]
	switch t {
	case reflect.TypeFor[Backend]():
		name = "Address"
	case reflect.TypeFor[CacheDisk]():
		name = "File"
	}
	if name == "" {
		return nil
	}
	return func(v reflect.Value) string {
		text, _ := scalarString(v.FieldByName(name))
		return text
	}
}

// elements returns the structs of a list, with pointers followed.
func elements(list reflect.Value) []reflect.Value {
	out := make([]reflect.Value, list.Len())
	for i := range out {
		out[i] = list.Index(i)
		if out[i].Kind() == reflect.Pointer {
			out[i] = out[i].Elem()
		}
	}
	return out
}

func (d *differ) byIdentity(path string, old, new []reflect.Value, identity func(reflect.Value) string) {
	old, new = withoutShared(old, new), withoutShared(new, old)
	was, is := map[string]reflect.Value{}, map[string]bool{}
	for _, v := range old {
		was[identity(v)] = v
	}
	for _, v := range new {
		id := identity(v)
		is[id] = true
		d.inside(v, func() {
			if before, ok := was[id]; ok {
				d.object(join(path, id), before, v)
			} else {
				d.whole(Added, join(path, id), v)
			}
		})
	}
	for _, v := range old {
		if id := identity(v); !is[id] {
			d.inside(v, func() { d.whole(Removed, join(path, id), v) })
		}
	}
}

// withoutShared returns the elements of the first list that are not in the second, compared by memory address.
// Successive configurations share their unchanged pools, so those pools need no comparison.
func withoutShared(list, other []reflect.Value) []reflect.Value {
	shared := make(map[uintptr]bool, len(other))
	for _, v := range other {
		shared[v.UnsafeAddr()] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(v reflect.Value) bool { return shared[v.UnsafeAddr()] })
}

// inside records v as the pool or backend that is being compared, and then runs the callback.
func (d *differ) inside(v reflect.Value, step func()) {
	pool, backend := d.pool, d.backend
	switch o := v.Interface().(type) {
	case Pool:
		d.pool = o.Name
	case Backend:
		d.backend = o.Address
	}
	step()
	d.pool, d.backend = pool, backend
}

// scalarString formats a scalar as it is written in YAML. It returns false if v is not a scalar.
func scalarString(v reflect.Value) (string, bool) {
	switch o := v.Interface().(type) {
	case time.Duration:
		return shortDuration(o), true
	case Bytes:
		return o.String(), true
	case Share:
		return o.String(), true
	case netip.Addr:
		return validString(o.IsValid(), o), true
	case netip.AddrPort:
		return validString(o.IsValid(), o), true
	case FilterSpec:
		return o.String(), true
	case encoding.TextMarshaler:
		text, _ := o.MarshalText()
		return string(text), true
	}
	switch {
	case v.Kind() == reflect.String:
		return v.String(), true
	case v.Kind() == reflect.Bool, v.CanInt(), v.CanUint(), v.CanFloat():
		return fmt.Sprint(v.Interface()), true
	}
	return "", false
}

func validString(valid bool, s fmt.Stringer) string {
	if !valid {
		return ""
	}
	return s.String()
}

// listString formats a list as it is written in YAML. A single element needs no brackets.
func listString(list reflect.Value) string {
	if list.Len() == 1 {
		return canonical(list.Index(0))
	}
	return canonical(list)
}

// shortDuration formats a duration without trailing zero units: 5m instead of 5m0s.
func shortDuration(t time.Duration) string {
	s := t.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}
