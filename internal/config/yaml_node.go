package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// Node is a part of a document together with its position, for code outside this package. A filter gets its settings as
// a Node. The zero Node is empty.
type Node struct {
	doc  *document
	node ast.Node
}

// Decode reads the node into v, which must point to a struct. The struct's tags declare the keys, defaults and limits,
// as in `yaml:"timeout" default:"2s" range:"1s..1m"`. The comment on type decoder explains all supported tags. Unknown
// keys are errors, and the returned error is an Errors that lists all problems. If the node is empty, v gets its
// defaults.
func (n Node) Decode(v any) error {
	target := reflect.ValueOf(v).Elem()
	if n.doc != nil && n.doc.uses != nil && n.doc.uses.settings != nil {
		*n.doc.uses.settings = target.Type()
		return errOnlyType
	}
	if n.IsEmpty() && target.Kind() == reflect.Struct {
		s := shapeOf(target.Type())
		s.setDefaults(target)
		if len(s.needed) > 0 {
			return n.Errorf("%s is missing", s.needed[0])
		}
		return nil
	}
	d, f := newDecoder(n.doc, map[any]Node{}), field{inner: target.Type()}
	if n.doc.uses != nil {
		d.path = n.doc.uses.path
		f.key = d.path[strings.LastIndexByte(d.path, '.')+1:]
	}
	d.value(n.node, target, f)
	return d.errs.sorted()
}

// IsEmpty reports whether the node has no value.
func (n Node) IsEmpty() bool { return n.node == nil || isNull(n.node) }

// Key returns the value of a key, or the node itself if there is no such key. Use the result to position an error.
func (n Node) Key(key string) Node {
	m, ok := n.node.(ast.MapNode)
	if !ok {
		return n
	}
	for it := m.MapRange(); it.Next(); {
		if text, _ := scalarText(it.Key()); text == key {
			return Node{n.doc, it.Value()}
		}
	}
	return n
}

// key returns the node of the key itself, or n if there is no such key.
func (n Node) key(key string) Node {
	if m, ok := n.node.(ast.MapNode); ok {
		for it := m.MapRange(); it.Next(); {
			if text, _ := scalarText(it.Key()); text == key {
				return Node{n.doc, it.Key()}
			}
		}
	}
	return n
}

// Errorf returns an Errors with one error at the place of the node.
func (n Node) Errorf(format string, args ...any) error {
	message := fmt.Sprintf(format, args...)
	if n.doc == nil {
		return Errors{{Code: CodeFilter, Message: message}}
	}
	return Errors{n.doc.errorNode(n.node, CodeFilter, message, "")}
}

func (n *Node) decodeNode(d *decoder, node ast.Node) { *n = Node{d.doc, node} }

// ParseNode reads a text as one node, for tests of code that reads nodes.
func ParseNode(file string, text []byte) (Node, error) {
	doc, err := open(file, text)
	if err != nil {
		return Node{}, Errors{err}
	}
	return Node{doc, doc.root}, nil
}

// decodeNode reads a filter: a mapping of one name and its conditions, or just the name.
func (f *FilterSpec) decodeNode(d *decoder, n ast.Node) {
	f.Node = Node{d.doc, nil}
	if isNull(n) {
		d.errorf(n, CodeEmpty, "name a filter or remove the line", "this filter has no name")
		return
	}
	if text, ok := scalarText(n); ok {
		f.Name = text
		f.place = Node{d.doc, n}
		return
	}
	entries, ok := d.entries(n, field{key: "filter"})
	entries = slices.DeleteFunc(entries, func(e entry) bool { return f.decodeCondition(d, e) })
	switch {
	case !ok:
	case len(entries) == 0 && f.written != "":
		d.errorf(n, CodeType, "write it beside the name of a filter, without a - of its own", "this condition belongs to no filter")
	case len(entries) != 1:
		d.errorf(n, CodeType, "begin each filter with - ", "a filter is one name with its settings; here are %d", len(entries))
	default:
		f.Name, f.place = entries[0].key, Node{d.doc, entries[0].node.Key}
		f.Node.node, _ = d.plain(entries[0].node.Value)
	}
}

// decodeCondition decodes e if it is a filter's `when` or `unless` key. It returns false for any other key.
func (f *FilterSpec) decodeCondition(d *decoder, e entry) bool {
	v := reflect.ValueOf(&f.FilterConditions).Elem()
	key, known := shapeOf(v.Type()).fields[e.key]
	if !known {
		return false
	}
	outer := d.path
	d.path = "routes.*.match" // use the same error hints as for a route's `match`
	d.value(e.node.Value, v.FieldByIndex(key.index), key)
	d.path = outer
	f.written += ", " + e.key + ": " + Node{d.doc, e.node.Value}.String()
	return true
}
