// Package render turns a program's config.Config into YAML, so that the Config takes the same path as a configuration
// file and gets the same defaults and checks. Functions cannot be written as text, so the text refers to them by ID.
// Each process of the program renders the Config again, to learn which function each ID stands for.
package render

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	public "github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/setting"
)

// Document is a rendered configuration. Do not pass its text to config.Expand.
type Document struct {
	Text   []byte
	Checks map[string]public.CheckFunc // by the value of check.func, which is the name of the pool

	source  *public.Config
	buildID string
	filters map[string]l7.Filter // by their ID in the text
	places  []string             // for each YAML line, the Go field that it came from
}

// Config renders a configuration. build identifies the executable; see Owns. The error is a config.Errors that lists
// the values that cannot be written as text. The parser finds all other errors.
func Config(c *public.Config, build string) (*Document, error) {
	w := newWriter()
	w.source, w.buildID = c, build
	w.line("", "Config", "") // reserve the first line for the signature
	// Leave a blank line after the signature comment, so that the comment does not count as part of the first section.
	// This matters because the nodes of a cluster compare their configurations section by section.
	w.line("", "Config", "")
	w.fields("", "Config", reflect.ValueOf(*c))
	if w.errs != nil {
		return nil, w.errs
	}
	// The IDs do not depend on the order of the routes, so main may build them in a range over a map.
	slices.Sort(w.layout)
	layout := sha256.Sum256(fmt.Appendf(nil, "%q", w.layout))
	w.Text = fmt.Appendf(nil, "%s%s %x%s\n", config.SignaturePrefix, build, layout[:8], w.Text[1:])
	return &w.Document, nil
}

// WithPools renders d's configuration again with further pools, which replace those of the same name.
func (d *Document) WithPools(pools map[string]public.Pool) (*Document, error) {
	c := *d.source
	c.Pools = map[string]public.Pool{}
	maps.Copy(c.Pools, d.source.Pools)
	maps.Copy(c.Pools, pools)
	for name, p := range c.Pools {
		if p.Backends == nil && p.Discover == nil && p.Register == nil { // a computed list that has become empty, and not a forgotten key
			p.Backends = []public.Backend{}
			c.Pools[name] = p
		}
	}
	return Config(&c, d.buildID)
}

// Owns reports whether d's filters can be used with a rendered text, which names filters only by ID. The text must have
// been rendered by the same executable as d, with the filters on the same listeners and routes.
func (d *Document) Owns(text []byte) bool {
	return bytes.HasPrefix(text, d.Text[:bytes.IndexByte(d.Text, '\n')+1])
}

// Locate rewrites the parser's errors to point at Go fields, instead of at YAML lines that the programmer has never
// seen. file is the name under which the text was parsed.
func (d *Document) Locate(err error, file string) error {
	es, ok := errors.AsType[config.Errors](err)
	if !ok {
		return err
	}
	es = slices.Clone(es)
	for i, e := range es {
		if e.File == file && e.Line > 0 && e.Line <= len(d.places) {
			es[i] = &config.Error{Code: e.Code, File: d.places[e.Line-1], Message: WithGoNames(e.Message), Hint: WithGoNames(e.Hint)}
		}
	}
	return es
}

// writer writes block YAML with one value on each line.
type writer struct {
	Document
	errs   config.Errors
	layout []string                  // the ID and name of each of the program's filters
	counts map[[sha256.Size]byte]int // the number of filters written so far, keyed by the digest of w.owner
	seen   map[sharedFunc]bool

	pool      string // the name of the pool that is being written
	owner     string // identifies the route or listener that is being written
	afterDash bool   // the current line holds only a list element's dash so far
}

func newWriter() *writer {
	d := Document{Checks: map[string]public.CheckFunc{}, filters: map[string]l7.Filter{}}
	return &writer{Document: d, seen: map[sharedFunc]bool{}, counts: map[[sha256.Size]byte]int{}}
}

func (w *writer) errorf(place, format string, args ...any) {
	w.errs = append(w.errs, &config.Error{Code: config.CodeType, File: place, Message: fmt.Sprintf(format, args...)})
}

// line writes text, which is a key or a list dash, on a new line. If the current line has only a dash so far, the text
// goes on that line instead, as in "- name:".
func (w *writer) line(indent, place, text string) {
	if w.afterDash {
		w.places[len(w.places)-1] = place
		w.word(text)
		return
	}
	w.Text, w.places = append(w.Text, "\n"+indent+text...), append(w.places, place)
	w.afterDash = text == "-"
}

func (w *writer) word(text string) { w.Text, w.afterDash = append(w.Text, " "+text...), false }

// quote quotes text using only ASCII, so that no character in a value can end the line. YAML supports all the resulting
// escapes.
func (w *writer) quote(place, text string) string {
	if !utf8.ValidString(text) {
		w.errorf(place, "the text is not valid UTF-8")
	}
	return strconv.QuoteToASCII(text)
}

// fields writes the fields of a struct that are set, and reports whether there are any.
func (w *writer) fields(indent, place string, v reflect.Value) (some bool) {
	for f, value := range v.Fields() {
		if key := f.Tag.Get("key"); key != "" && (!value.IsZero() || f.Tag.Get("zero") == "keep") {
			w.line(indent, place+"."+f.Name, key+":")
			w.value(indent+"  ", place+"."+f.Name, value, f.Tag.Get("unit"))
			some = true
		}
	}
	return some
}

// value writes what follows a key or a dash. Any further lines are indented by indent.
func (w *writer) value(indent, place string, v reflect.Value, unit string) {
	if word, ok := w.scalar(place, v.Interface(), unit); ok {
		w.word(word)
		return
	}
	switch v.Kind() {
	case reflect.Interface:
		f, _ := v.Interface().(public.Filter)
		w.filter(indent, place, f)
	case reflect.Pointer:
		w.value(indent, place, v.Elem(), unit)
	case reflect.Struct:
		if !w.fields(indent, place, reflect.ValueOf(w.withFilters(place, v.Interface()))) {
			w.word("{}")
		}
	case reflect.Slice:
		if v.Len() == 0 {
			w.word("[]")
		}
		for i := range v.Len() {
			at := fmt.Sprintf("%s[%d]", place, i)
			w.line(indent, at, "-")
			w.value(indent+"  ", at, v.Index(i), unit)
		}
	case reflect.Map:
		w.mapping(indent, place, v)
	default:
		panic("render: no way to write " + v.Type().String())
	}
}

func (w *writer) mapping(indent, place string, v reflect.Value) {
	if v.Len() == 0 {
		w.word("{}")
	}
	for _, key := range slices.SortedFunc(v.Seq(), func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) }) {
		at := fmt.Sprintf("%s[%q]", place, key)
		if v.Type().Elem() == reflect.TypeFor[public.Pool]() {
			w.pool = key.String()
		}
		w.line(indent, at, w.quote(at, key.String())+":")
		w.value(indent+"  ", at, v.MapIndex(key), "")
	}
}

// scalar returns the text of a value that needs no further line.
func (w *writer) scalar(place string, v any, unit string) (string, bool) {
	switch v := v.(type) {
	case string:
		if f, ok := config.AsValueFile(v); ok {
			text := "{ file: " + w.quote(place, f.Name) + " }"
			if f.Contains {
				text = "{ contains: " + text + " }"
			}
			return text, true
		}
		return w.quote(place, v), true
	case bool, int, uint32, time.Duration, setting.Bytes, setting.Share:
		return fmt.Sprint(v), true
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64) + unit, true
	case public.Values:
		if slices.Contains(v, "~") {
			return "true", true
		}
		if len(v) > 1 && slices.Contains(v, public.Absent) {
			w.errorf(place, "Absent must be the only element; use a second route or condition for the others")
		}
		return "false", slices.Contains(v, public.Absent)
	case public.CheckFunc:
		w.Checks[w.pool] = v
		return w.quote(place, w.pool), true
	}
	return "", false
}
