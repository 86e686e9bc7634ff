package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// decoder reads YAML nodes into Go values. It is strict: unknown and repeated keys, missing values and wrong types are
// errors. It continues after an error, to find them all. It knows these struct tags:
//
//	yaml:"key"         the key; "-" is not read
//	default:"2s"       the value when the key is absent, as the document would say it; lists by comma
//	range:"1..64"      bounds of numbers, durations, sizes and shares; a list's or text's length
//	one:"a|b"          the values that text may have
//	words:"auto=0"     a word that stands for a value
//	need:"true"        the key must be there
//	restricts:"true"   the key shuts some requests out, so neither its value nor an element may be empty
//	short:"true"       a scalar in the struct's place sets this field alone
//	by:"Name"          (lists of structs) a mapping whose keys go to that field, in order
type decoder struct {
	doc    *document
	places map[any]Node // maps a pointer to each decoded field to its position
	errs   Errors
	failed map[ast.Node]bool // nodes that already have an error

	path  string // the current key path, such as pools.*.check, for looking up hints
	depth int
}

// maxErrors bounds the number of errors for one document.
const maxErrors = 1000

// nodeDecoder is implemented by types that decode their own YAML form.
type nodeDecoder interface {
	decodeNode(d *decoder, n ast.Node)
}

func newDecoder(doc *document, places map[any]Node) *decoder {
	return &decoder{doc: doc, places: places, failed: map[ast.Node]bool{}}
}

func (d *decoder) errorf(n ast.Node, code, hint, format string, args ...any) {
	d.failed[n] = true
	d.report(n, code, hint, format, args...)
}

// report records an error, without marking the value as failed.
func (d *decoder) report(n ast.Node, code, hint, format string, args ...any) {
	if len(d.errs) < maxErrors {
		d.errs = append(d.errs, d.doc.errorNode(n, code, fmt.Sprintf(format, args...), hint))
	}
}

// refuse records an error for an invalid value. A matching entry in valueHints replaces the given hint.
func (d *decoder) refuse(n ast.Node, code, hint, format string, args ...any) {
	text, _ := scalarText(n)
	d.errorf(n, code, hintForValue(d.path, text, hint), format, args...)
}

// value reads n into v, which must be addressable.
func (d *decoder) value(n ast.Node, v reflect.Value, f field) {
	n, ok := d.plain(n)
	if !ok {
		return
	}
	if d.depth == maxDepth {
		d.errorf(n, CodeTooDeep, "", "values are nested deeper than %d levels", maxDepth)
		return
	}
	d.depth++
	defer func() { d.depth-- }()
	d.places[v.Addr().Interface()] = Node{d.doc, n}

	switch target := v.Addr().Interface().(type) {
	case nodeDecoder:
		target.decodeNode(d, n)
		return
	case *File:
		d.file(n, target)
		return
	case *PoolRef:
		d.poolRef(n, target)
		return
	}
	if isNull(n) {
		d.errorf(n, CodeEmpty, "give it a value or remove the key", "%s has no value", f.title())
		return
	}
	if f.restricts && isEmptyValue(n) {
		d.errorf(n, CodeEmpty, "give it a value; to admit nobody, close the route; to admit everybody, remove the key",
			"%s is empty, so it would restrict nothing", f.title())
		return
	}
	if read := scalarReader(v.Type()); read != nil {
		d.scalar(n, v, f, read)
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		d.value(n, v.Elem(), f)
	case reflect.Struct:
		d.structure(n, v, f)
	case reflect.Slice:
		d.list(n, v, f)
	case reflect.Map:
		d.mapping(n, v, f)
	default:
		panic("config: no way to decode " + v.Type().String())
	}
}

// plain follows anchors and aliases to the value, and rejects tags.
func (d *decoder) plain(n ast.Node) (ast.Node, bool) {
	for {
		switch t := n.(type) {
		case nil:
			return nil, false
		case *ast.AnchorNode:
			n = t.Value
		case *ast.AliasNode:
			n = d.doc.anchors[t]
		case *ast.TagNode:
			d.errorf(t, CodeYAML, "remove the tag", "YAML tags are not supported")
			return nil, false
		default:
			return n, true
		}
	}
}

// at decodes n into v. During the call, step is appended to the current key path, d.path.
func (d *decoder) at(step string, n ast.Node, v reflect.Value, f field) {
	outer := d.path
	if outer == "" {
		d.path = step
	} else {
		d.path = outer + "." + step
	}
	d.value(n, v, f)
	d.path = outer
}

// scalar reads a value from its text.
func (d *decoder) scalar(n ast.Node, v reflect.Value, f field, read reader) {
	text, ok := scalarText(n)
	if !ok {
		d.refuse(n, CodeType, "", "%s is %s; it must be %s", f.title(), kindOf(n), wanted(v.Type()))
		return
	}
	if word, ok := f.words[text]; ok {
		text = word
	} else if hint, ok := textOnly(n, v, text); !ok {
		d.refuse(n, CodeType, hint, "%s is %s; it must be %s", f.title(), kindOf(n), wanted(v.Type()))
		return
	}
	if err := read(text, v); err != nil {
		d.refuse(n, err.code, err.hint, "%s", strings.Replace(err.message, "%s", f.title(), 1))
		return
	}
	if err := f.check(v); err != nil {
		if v.Type() == durationType && v.IsZero() && strings.Contains(d.path, "timeout") {
			err.hint = noUnlimited + "the maximum"
		}
		d.refuse(n, err.code, err.hint, "%s", strings.Replace(err.message, "%s", f.title(), 1))
		return
	}
	if name := hintForVariable(d.path, text); name != "" {
		d.errorf(n, CodeText, hintForValue("variable", name, ""),
			"%s: %s is a variable from another proxy, and is not expanded here", f.title(), name)
	}
}

// structure decodes a YAML mapping into the struct v. Each key selects a field by its yaml tag.
func (d *decoder) structure(n ast.Node, v reflect.Value, f field) {
	shape := shapeOf(v.Type())
	// This does not clear v, so a name that d.named has already stored in it is kept.
	shape.setDefaults(v)
	if shape.short != nil {
		if _, ok := scalarText(n); ok || n.Type() == ast.SequenceType && shape.short.inner.Kind() == reflect.Slice {
			d.value(n, v.FieldByIndex(shape.short.index), *shape.short)
			return
		}
	}
	entries, ok := d.entries(n, f)
	if !ok {
		return
	}
	present := map[string]bool{}
	for _, e := range entries {
		sub, known := shape.fields[e.key]
		if !known {
			d.failed[n] = true // a required key may just be misspelt, so do not report that key as missing
			d.errorf(e.node.Key, CodeUnknownKey, shape.keyHint(d.path, e.key), "unknown key %q", e.key)
			continue
		}
		present[e.key] = true
		d.at(e.key, e.node.Value, v.FieldByIndex(sub.index), sub)
	}
	for _, key := range shape.needed {
		if !present[key] && !d.failed[n] {
			d.errorf(n, CodeMissing, "", "%s is missing", key)
		}
	}
}

// list reads a sequence, a single value that stands for a one-element sequence, or a mapping whose keys name the
// elements.
func (d *decoder) list(n ast.Node, v reflect.Value, f field) {
	if f.by != "" {
		d.named(n, v, f)
		return
	}
	items := d.items(n, v.Type().Elem(), f)
	if items == nil {
		return
	}
	v.Set(reflect.MakeSlice(v.Type(), len(items), len(items)))
	for i, item := range items {
		if isCondition(v.Type().Elem()) {
			// Do not add "*" to the key path, so that a list of conditions gets the same hints as a single condition.
			d.value(item, element(v, i), f.item(""))
		} else {
			d.at("*", item, element(v, i), f.item(""))
		}
	}
	d.checkLength(n, len(items), f)
}

func isCondition(t reflect.Type) bool {
	return t == reflect.TypeFor[Match]() || t == reflect.TypeFor[Conditions]()
}

// items returns the elements of a list of t, or nil if n is not a list.
func (d *decoder) items(n ast.Node, t reflect.Type, f field) []ast.Node {
	if seq, ok := n.(*ast.SequenceNode); ok {
		return append([]ast.Node{}, seq.Values...)
	}
	if !d.isElement(n, t) {
		d.refuse(n, CodeType, "begin each element with - ", "%s is %s; it must be a list", f.title(), kindOf(n))
		return nil
	}
	return []ast.Node{n}
}

// isElement is called when the document has a single value n where a list of t is expected. It reports whether n can be
// read as a list with one element. If t is a struct, a mapping normally needs at least one of t's keys. Otherwise the
// operator has probably written the list as "name: element" pairs by mistake.
func (d *decoder) isElement(n ast.Node, t reflect.Type) bool {
	m, ok := n.(ast.MapNode)
	if !ok || isCondition(t) || reflect.PointerTo(t).Implements(reflect.TypeFor[nodeDecoder]()) {
		return true
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || scalarReader(t) != nil {
		return false
	}
	for it := m.MapRange(); it.Next(); {
		key, _ := scalarText(it.Key())
		if _, known := shapeOf(t).fields[key]; known {
			return true
		}
	}
	return false
}

// element returns the i-th element of a slice as a target for decoding. A pointer element is allocated first, so that
// the pointer is not nil even if decoding fails.
func element(v reflect.Value, i int) reflect.Value {
	item := v.Index(i)
	if item.Kind() == reflect.Pointer {
		item.Set(reflect.New(item.Type().Elem()))
		item = item.Elem()
	}
	return item
}

// named decodes a mapping of "name: settings" pairs, such as `pools`, into a slice of structs. Each name is stored in
// the struct field that the `by` tag specifies.
func (d *decoder) named(n ast.Node, v reflect.Value, f field) {
	entries, ok := d.entries(n, f)
	if !ok {
		return
	}
	v.Set(reflect.MakeSlice(v.Type(), len(entries), len(entries)))
	for i, e := range entries {
		item := element(v, i)
		if !validName(e.key) {
			d.errorf(e.node.Key, CodeName, "a letter or digit, then letters, digits and . _ -; at most 63", "%q is not a name", e.key)
		}
		name := item.FieldByName(f.by)
		name.SetString(e.key)
		d.places[name.Addr().Interface()] = Node{d.doc, e.node.Key}
		d.at("*", e.node.Value, item, f.item(e.key))
	}
	d.checkLength(n, len(entries), f)
}

// mapping reads a mapping with arbitrary keys.
func (d *decoder) mapping(n ast.Node, v reflect.Value, f field) {
	entries, ok := d.entries(n, f)
	if !ok {
		return
	}
	v.Set(reflect.MakeMapWithSize(v.Type(), len(entries)))
	for _, e := range entries {
		item := reflect.New(v.Type().Elem()).Elem()
		d.at("*", e.node.Value, item, f.item(e.key))
		v.SetMapIndex(reflect.ValueOf(e.key).Convert(v.Type().Key()), item)
	}
	d.checkLength(n, len(entries), f)
}

func (d *decoder) checkLength(n ast.Node, length int, f field) {
	if err := f.checkRange(reflect.ValueOf(length)); err != nil {
		d.errorf(n, err.code, "", "%s has %d elements; it must have between %s and %s", f.title(), length, f.low, f.high)
	}
}

// entry is one key of a mapping.
type entry struct {
	key  string
	node *ast.MappingValueNode
}

// entries returns the keys of a mapping. Repeated keys are errors.
func (d *decoder) entries(n ast.Node, f field) ([]entry, bool) {
	var values []*ast.MappingValueNode
	switch m := n.(type) {
	case *ast.MappingNode:
		values = m.Values
	case *ast.MappingValueNode:
		values = []*ast.MappingValueNode{m}
	default:
		d.refuse(n, CodeType, f.keysHint(), "%s is %s; it must be a mapping", f.title(), kindOf(n))
		return nil, false
	}
	out := make([]entry, 0, len(values))
	lines := make(map[string]int, len(values))
	for _, m := range values {
		key, ok := d.key(m.Key)
		if !ok {
			continue
		}
		if line, twice := lines[key]; twice {
			d.errorf(m.Key, CodeDuplicate, fmt.Sprintf("first on line %d", line), "key %q appears twice", key)
			continue
		}
		lines[key] = firstToken(m.Key).Position.Line
		out = append(out, entry{key, m})
	}
	return out, true
}

// key is the text of a mapping's key.
func (d *decoder) key(n ast.MapKeyNode) (string, bool) {
	if n.IsMergeKey() {
		d.errorf(n, CodeYAML, "write the keys out", "YAML merge keys are not supported")
		return "", false
	}
	text, ok := scalarText(n)
	if !ok {
		d.errorf(n, CodeYAML, "", "a key must be plain text")
	}
	return text, ok
}

// scalarText returns the text of a scalar.
func scalarText(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.StringNode:
		return n.Value, true
	case *ast.LiteralNode:
		return n.Value.Value, true
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func isNull(n ast.Node) bool {
	_, ok := n.(*ast.NullNode)
	return ok
}

// isEmptyValue reports whether a node is an empty list, mapping or text.
func isEmptyValue(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.SequenceNode:
		return len(n.Values) == 0
	case *ast.MappingNode:
		return len(n.Values) == 0
	}
	text, ok := scalarText(n)
	return ok && text == ""
}

// kindOf names the kind of a node in messages.
func kindOf(n ast.Node) string {
	switch n.(type) {
	case *ast.MappingNode, *ast.MappingValueNode:
		return "a mapping"
	case *ast.SequenceNode:
		return "a list"
	case *ast.IntegerNode, *ast.FloatNode, *ast.InfinityNode, *ast.NanNode:
		return "a number"
	case *ast.BoolNode:
		return "a boolean"
	case *ast.NullNode:
		return "empty"
	}
	return "text"
}

// quoted reports whether a string is written in quotes.
func quoted(n ast.Node) bool {
	t := n.GetToken().Type
	return t == token.SingleQuoteType || t == token.DoubleQuoteType
}

// validName reports whether s is valid as the name of a listener, pool or service. A name must be safe in a path, a
// metric label and a backend's identity ("pool/address").
func validName(s string) bool {
	if s == "" || len(s) > 63 {
		return false
	}
	for i := range len(s) {
		c := s[i]
		letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		if !letter && (i == 0 || c != '-' && c != '_' && c != '.') {
			return false
		}
	}
	return true
}
