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
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
)

// This file lists the differences between two configurations, as `lbctl` shows them.

// ChangeKind is the kind of a change.
type ChangeKind string

// The kinds of changes.
const (
	Added   ChangeKind = "added"
	Removed ChangeKind = "removed"
	Changed ChangeKind = "changed"
)

// Change is one difference between two configurations.
type Change struct {
	Kind ChangeKind `json:"kind"`
	Path string     `json:"path"` // pools.app.backends.127.0.0.1:9001.weight; routes.2.pool counts from 1
	Old  string     `json:"old,omitempty"`
	New  string     `json:"new,omitempty"`
	// Backend is set when the change adds, removes or changes a backend.
	Backend *lb.BackendID `json:"backend,omitempty"`
}

func (c Change) String() string {
	switch {
	case c.Kind == Changed:
		return fmt.Sprintf("%s %s: %s -> %s", c.Kind, c.Path, cmp.Or(c.Old, `""`), cmp.Or(c.New, `""`))
	case c.Old+c.New != "":
		return fmt.Sprintf("%s %s: %s", c.Kind, c.Path, c.Old+c.New)
	}
	return fmt.Sprintf("%s %s", c.Kind, c.Path)
}

// Diff lists the changes from old to new, with defaults, in the order of the fields. It
// identifies objects by name, backends by address, and routes by content. A nil Config is an
// empty one.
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
	pool    string // that the walk is in
	backend string
}

// secretPath matches the places of API keys and passwords, which must not reach the logs of deployments.
var secretPath = regexp.MustCompile(`^trace\.headers\.|^pools\..*\.check\.(headers\.|(send|steps|\w+\.password)$)`)

func (d *differ) add(kind ChangeKind, path, old, new string) {
	if secretPath.MatchString(path) {
		old, new = hidden(old), hidden(new)
	}
	c := Change{Kind: kind, Path: path, Old: old, New: new}
	if d.backend != "" {
		c.Backend = &lb.BackendID{Pool: d.pool, Address: d.backend}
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
		for _, f := range keysOf(old.Type()) {
			d.values(join(path, f.Name), old.FieldByIndex(f.Index), new.FieldByIndex(f.Index))
		}
		d.omissions(path, old, new)
	case reflect.Map:
		d.maps(path, old, new)
	case reflect.Slice:
		d.slices(path, old, new)
	}
}

var keysByType sync.Map // reflect.Type -> []reflect.StructField

// keysOf returns the fields of a struct that a document can set, named by their keys.
func keysOf(t reflect.Type) (all []reflect.StructField) {
	if known, ok := keysByType.Load(t); ok {
		return known.([]reflect.StructField)
	}
	for _, f := range reflect.VisibleFields(t) {
		if f.Name = f.Tag.Get("yaml"); f.Name != "" && f.Name != "-" {
			all = append(all, f)
		}
	}
	keysByType.Store(t, all)
	return all
}

// omissions reports keys that keep their value but change their effect: the default of these keys
// spares streams or follows the listener, and a written value does not.
func (d *differ) omissions(path string, old, new reflect.Value) {
	switch old.Type() {
	case reflect.TypeFor[RouteTimeout]():
		a, b := old.Interface().(RouteTimeout), new.Interface().(RouteTimeout)
		d.omission(join(path, "request"), a.Request, b.Request, a.DefaultRequest, b.DefaultRequest)
		d.omission(join(path, "idle"), a.Idle, b.Idle, a.DefaultIdle, b.DefaultIdle)
		d.omission(join(path, "tunnel"), a.Tunnel, b.Tunnel, a.DefaultTunnel, b.DefaultTunnel)
		d.omission(join(path, "total"), a.Total, b.Total, a.DefaultTotal, b.DefaultTotal)
	case reflect.TypeFor[PoolLimits]():
		a, b := old.Interface().(PoolLimits), new.Interface().(PoolLimits)
		d.omission(join(path, "per_backend"), a.PerBackend, b.PerBackend, a.DefaultPerBackend, b.DefaultPerBackend)
	}
}

func (d *differ) omission(path string, old, new any, wasOmitted, isOmitted bool) {
	if old != new || wasOmitted == isOmitted {
		return
	}
	if text, _ := scalarString(reflect.ValueOf(old)); isOmitted {
		d.add(Changed, path, text, "default")
	} else {
		d.add(Changed, path, "default", text)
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

// slices compares lists of objects by identity, and lists of scalars as a whole.
func (d *differ) slices(path string, old, new reflect.Value) {
	switch identity := identityOf(old.Type().Elem()); {
	case identity != nil:
		d.byIdentity(path, elements(old), elements(new), identity)
	case old.Type().Elem() == reflect.TypeFor[*Route]():
		d.inOrder(path, elements(old), elements(new))
	case old.Type().Elem() == reflect.TypeFor[CertificateFiles]() && reflect.DeepEqual(old.Interface(), new.Interface()):
	case old.Type().Elem() == reflect.TypeFor[CheckStep]() && !reflect.DeepEqual(old.Interface(), new.Interface()):
		d.add(Changed, path, "steps", "steps")
	default:
		if a, b := listString(old), listString(new); a != b {
			d.add(Changed, path, a, b)
		}
	}
}

// identityOf returns the identity of list elements; nil: elements are compared by position.
func identityOf(t reflect.Type) func(reflect.Value) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t == reflect.TypeFor[BGPPeer]() {
		return func(v reflect.Value) string { return v.Interface().(BGPPeer).Name() }
	}
	name := map[reflect.Type]string{
		reflect.TypeFor[Listener](): "Name", reflect.TypeFor[Pool](): "Name", reflect.TypeFor[Service](): "Name",
		reflect.TypeFor[Backend](): "Address", reflect.TypeFor[WeightedRef](): "Pool", reflect.TypeFor[CacheDisk](): "File",
	}[t]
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
				d.values(join(path, id), before, v)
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

// withoutShared returns the elements that the other list lacks by their address. Configurations share unchanged pools.
func withoutShared(list, other []reflect.Value) []reflect.Value {
	shared := make(map[uintptr]bool, len(other))
	for _, v := range other {
		shared[v.UnsafeAddr()] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(v reflect.Value) bool { return shared[v.UnsafeAddr()] })
}

// inside runs step with v as the current pool or backend.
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

// inOrder compares two lists of routes. Equal elements at both ends are skipped. The remaining ones
// are compared in pairs, and surplus elements count as added or removed.
func (d *differ) inOrder(path string, old, new []reflect.Value) {
	written := func(a, b reflect.Value) bool {
		return a.Addr().Interface().(*Route).isWrittenLike(b.Addr().Interface().(*Route))
	}
	same := func(a, b reflect.Value) bool {
		if written(a, b) {
			return true
		}
		probe := differ{}
		probe.values("", a, b)
		return len(probe.changes) == 0
	}
	head := 0
	for head < len(old) && head < len(new) && same(old[head], new[head]) {
		head++
	}
	tail := 0
	for tail < len(old)-head && tail < len(new)-head && same(old[len(old)-1-tail], new[len(new)-1-tail]) {
		tail++
	}
	old, new = old[head:len(old)-tail], new[head:len(new)-tail]
	place := func(i int) string { return join(path, strconv.Itoa(head+i+1)) }
	for i := range max(len(old), len(new)) {
		switch {
		case i >= len(old):
			d.whole(Added, place(i), new[i])
		case i >= len(new):
			d.whole(Removed, place(i), old[i])
		case !written(old[i], new[i]):
			d.values(place(i), old[i], new[i])
		}
	}
}

// scalarString writes a scalar as in a document.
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
	case v.Kind() == reflect.Struct && v.Type() == reflect.TypeFor[CertificateFiles]():
		if f := v.Interface().(CertificateFiles); len(f.ACME) > 0 {
			return "{acme: [" + strings.Join(f.ACME, ", ") + "]}", true
		} else if f.Directory != "" {
			return "{directory: " + f.Directory + "}", true
		}
		return fmt.Sprintf("{cert: %s, key: %s}", v.Field(0), v.Field(1)), true
	}
	return "", false
}

func validString(valid bool, s fmt.Stringer) string {
	if !valid {
		return ""
	}
	return s.String()
}

// listString writes a list as in a document, where one value may stand for a list.
func listString(list reflect.Value) string {
	if list.Len() == 1 {
		text, _ := scalarString(list.Index(0))
		return text
	}
	texts := make([]string, list.Len())
	for i := range texts {
		texts[i], _ = scalarString(list.Index(i))
	}
	return "[" + strings.Join(texts, ", ") + "]"
}

// shortDuration writes 1m30s without the zero parts that String adds.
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
