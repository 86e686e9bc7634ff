package config

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// field holds the parsed tags of a struct field.
type field struct {
	key       string
	name      string // the Go field's name
	index     []int
	inner     reflect.Type      // the field's type, with any pointer removed
	words     map[string]string // maps words such as auto to their values
	one       []string
	by        string
	low, high string
	preset    string
	restricts bool
}

// title is the name of the field in messages.
func (f field) title() string {
	if f.key == "" {
		return "this"
	}
	return f.key
}

// item returns the field for an element of a list or mapping.
func (f field) item(key string) field {
	f.by, f.low, f.high = "", "", ""
	if key != "" {
		f.key += "." + key
	}
	return f
}

// shape holds the keys and tags of a struct.
type shape struct {
	fields  map[string]field
	keys    []string // in the order of the struct
	needed  []string
	short   *field
	presets []preset // defaults, including those of nested structs
}

// preset is the default of a field.
type preset struct {
	index []int
	value reflect.Value
}

var shapes sync.Map // reflect.Type -> *shape

// shapeOf reads the tags of a struct once.
func shapeOf(t reflect.Type) *shape {
	if s, ok := shapes.Load(t); ok {
		return s.(*shape)
	}
	s := &shape{fields: map[string]field{}}
	for _, sf := range reflect.VisibleFields(t) {
		key := sf.Tag.Get("yaml")
		if key == "" || key == "-" || !sf.IsExported() {
			continue
		}
		f := field{key: key, name: sf.Name, index: sf.Index, by: sf.Tag.Get("by"), preset: sf.Tag.Get("default")}
		f.inner, f.restricts = sf.Type, sf.Tag.Get("restricts") != ""
		if f.inner.Kind() == reflect.Pointer {
			f.inner = f.inner.Elem()
		}
		if one := sf.Tag.Get("one"); one != "" {
			f.one = strings.Split(one, "|")
		}
		if words := sf.Tag.Get("words"); words != "" {
			f.words = map[string]string{}
			for pair := range strings.SplitSeq(words, ",") {
				word, value, _ := strings.Cut(pair, "=")
				f.words[word] = value
			}
		}
		f.low, f.high, _ = strings.Cut(sf.Tag.Get("range"), "..")
		s.fields[key] = f
		s.keys = append(s.keys, key)
		s.addPresets(f, sf.Type)
		if sf.Tag.Get("need") != "" {
			s.needed = append(s.needed, key)
		}
		if sf.Tag.Get("short") != "" {
			s.short = &f
		}
	}
	shapes.Store(t, s)
	return s
}

// addPresets reads the defaults of a field of type t.
func (s *shape) addPresets(f field, t reflect.Type) {
	if f.preset != "" {
		value := reflect.New(t).Elem()
		f.setPreset(value)
		s.presets = append(s.presets, preset{f.index, value})
	} else if t.Kind() == reflect.Struct && scalarReader(t) == nil {
		for _, p := range shapeOf(t).presets {
			s.presets = append(s.presets, preset{slices.Concat(f.index, p.index), p.value})
		}
	}
}

// setDefaults gives the fields of v their default values, including the fields of nested structs.
func (s *shape) setDefaults(v reflect.Value) {
	for _, p := range s.presets {
		value := p.value
		if value.Kind() == reflect.Slice { // copy the slice, because the caller may change the elements
			value = reflect.MakeSlice(value.Type(), value.Len(), value.Len())
			reflect.Copy(value, p.value)
		}
		v.FieldByIndex(p.index).Set(value)
	}
}

// setPreset sets v to the default in the field's tag. It panics if that default is invalid.
func (f field) setPreset(v reflect.Value) {
	texts := []string{f.preset}
	targets := []reflect.Value{v}
	if v.Kind() == reflect.Slice {
		texts, targets = strings.Split(f.preset, ","), nil
		v.Set(reflect.MakeSlice(v.Type(), len(texts), len(texts)))
		for i := range texts {
			targets = append(targets, v.Index(i))
		}
	}
	for i, text := range texts {
		if word, ok := f.words[text]; ok {
			text = word
		}
		if err := scalarReader(targets[i].Type())(text, targets[i]); err != nil {
			panic(fmt.Sprintf("config: default of %s: %s", f.key, err.message))
		}
	}
}

// check returns an error for a value that the tags do not allow.
func (f field) check(v reflect.Value) *valueError {
	if f.one == nil {
		return f.checkRange(v)
	}
	text := fmt.Sprint(v.Interface())
	if slices.Contains(f.one, text) {
		return nil
	}
	shown := text
	if v.Kind() == reflect.String {
		shown = strconv.Quote(text)
	}
	return &valueError{CodeChoice, "%s cannot be " + shown, nearest(text, f.one)}
}

// checkRange checks the bounds of numbers, and the length of text.
func (f field) checkRange(v reflect.Value) *valueError {
	if f.low == "" {
		return nil
	}
	out := &valueError{CodeRange, fmt.Sprintf("%%s must be between %s and %s", f.low, f.high), ""}
	if v.Kind() == reflect.String {
		out.message = fmt.Sprintf("%%s has %d bytes; it must have between %s and %s", v.Len(), f.low, f.high)
		v = reflect.ValueOf(Bytes(v.Len()))
	}
	if compareValues(v, f.bound(f.low, v.Type())) < 0 || compareValues(v, f.bound(f.high, v.Type())) > 0 {
		return out
	}
	return nil
}

// bound reads a bound of the range tag. It panics if the bound is invalid.
func (f field) bound(text string, t reflect.Type) reflect.Value {
	b := reflect.New(t).Elem()
	if err := scalarReader(t)(text, b); err != nil {
		panic(fmt.Sprintf("config: range of %s: %s", f.key, err.message))
	}
	return b
}
