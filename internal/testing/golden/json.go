package golden

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"
)

// Keeps fails the test unless the JSON of value has all that the JSON text has. Its objects may have more members.
func Keeps(t *testing.T, text []byte, value any) {
	t.Helper()
	for _, loss := range losses("", decode(text), decode(encode(value))) {
		t.Error(loss)
	}
}

func losses(path string, released, now any) (all []string) {
	switch released := released.(type) {
	case map[string]any:
		if now, ok := now.(map[string]any); ok {
			for _, name := range slices.Sorted(maps.Keys(released)) {
				if value, ok := now[name]; ok {
					all = append(all, losses(path+"."+name, released[name], value)...)
				} else {
					all = append(all, fmt.Sprintf("%s.%s of the release is missing", path, name))
				}
			}
			return all
		}
	case []any:
		if now, ok := now.([]any); ok && len(now) == len(released) {
			for i := range released {
				all = append(all, losses(fmt.Sprintf("%s[%d]", path, i), released[i], now[i])...)
			}
			return all
		}
	default:
		if released == now {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s is %.200s, and was %.200s in the release", path, Must(json.Marshal(now)), Must(json.Marshal(released)))}
}

func decode(text []byte) (value any) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	err := d.Decode(&value)
	return Must(value, err)
}

// encode puts each member of an outermost object on one line.
func encode(value any) []byte {
	text := Must(json.Marshal(value))
	var members map[string]json.RawMessage
	if json.Unmarshal(text, &members) != nil || len(members) == 0 {
		return append(text, '\n')
	}
	var lines [][]byte
	for _, name := range slices.Sorted(maps.Keys(members)) {
		lines = append(lines, fmt.Appendf(nil, "%s: %s", Must(json.Marshal(name)), members[name]))
	}
	return fmt.Appendf(nil, "{\n%s\n}\n", bytes.Join(lines, []byte(",\n")))
}

// Example returns a value in which no exported field is zero. Each depends only on its type, and a number does not
// fit into a smaller type.
func Example[T any]() *T { return ExampleOf(*new(T)).(*T) }

// ExampleOf is Example for the type of a value. It returns a pointer.
func ExampleOf(value any) any {
	v := reflect.New(reflect.TypeOf(value))
	fill(v.Elem(), nil)
	return v.Interface()
}

// opaque has examples of the types that fill cannot build from their parts.
var opaque = []any{
	time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC), json.RawMessage(`{"any":1}`), []byte("bytes"),
	netip.MustParseAddr("192.0.2.1"), netip.MustParseAddrPort("192.0.2.1:80"), netip.MustParsePrefix("192.0.2.0/24"),
}

// fill sets v. outer has the types around it, which end the recursion of a type that contains itself.
func fill(v reflect.Value, outer []reflect.Type) {
	if at := slices.IndexFunc(opaque, func(o any) bool { return reflect.TypeOf(o) == v.Type() }); at >= 0 && v.CanSet() {
		v.Set(reflect.ValueOf(opaque[at]))
		return
	}
	if slices.Contains(outer, v.Type()) {
		return
	}
	outer = append(outer, v.Type())
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for f, field := range v.Fields() {
			if f.Tag.Get("json") != "-" && (f.IsExported() || f.Anonymous && f.Type.Kind() == reflect.Struct) {
				fill(field, outer)
			}
		}
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), outer)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), outer)
	case kind == reflect.Array:
		for i := range v.Len() {
			fill(v.Index(i), outer)
		}
	case kind == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, outer)
		fill(value, outer)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case kind == reflect.String:
		v.SetString("text")
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1 << (v.Type().Bits() / 2))
	case v.CanUint():
		v.SetUint(math.MaxUint64 >> (64 - v.Type().Bits()))
	case v.CanFloat():
		v.SetFloat(0.5)
	case kind == reflect.Interface && v.NumMethod() == 0:
		v.Set(reflect.ValueOf("any"))
	}
}
