package config

import (
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// String writes the filter as in a document, on one line.
func (f FilterSpec) String() string { return f.Settings() + f.written }

// Settings is String without the conditions.
func (f *FilterSpec) Settings() string {
	if f.Node.IsEmpty() {
		return f.Name
	}
	return f.Name + ": " + f.Node.String()
}

// String writes the node in YAML's flow style, with keys in their order.
func (n Node) String() string {
	node, ok := newDecoder(n.doc, nil).plain(n.node)
	if !ok {
		return ""
	}
	switch node := node.(type) {
	case *ast.MappingNode:
		parts := make([]string, len(node.Values))
		for i, m := range node.Values {
			parts[i] = Node{n.doc, m.Key}.String() + ": " + Node{n.doc, m.Value}.String()
		}
		return "{" + strings.Join(parts, ", ") + "}"
	case *ast.SequenceNode:
		parts := make([]string, len(node.Values))
		for i, item := range node.Values {
			parts[i] = Node{n.doc, item}.String()
		}
		return "[" + strings.Join(parts, ", ") + "]"
	}
	text, _ := scalarText(node)
	if kindOf(node) == "text" && (slices.Contains([]string{"", "true", "false", "null"}, text) ||
		strings.ContainsAny(text, " :#,[]{}\"'\n\t")) {
		return strconv.Quote(text)
	}
	return text
}
