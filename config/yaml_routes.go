package config

import (
	"fmt"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"

	"github.com/cirque-lb/lb/config/internal/yamltext"
)

// routeList is the text of a document's routes, cut at the dashes of the list. Most of a large document is
// this list, and the YAML parser needs 10 KB for a route. So the parser gets the document without the
// list, and then only the routes that a caller needs, a few at a time.
//
// Indentation suffices to find the dashes, because all further lines of an entry are indented more than its
// dash (YAML 1.2, section 8.2.1). If a piece of the text does not parse, callers read the whole document.
type routeList struct {
	file    string
	key     *ast.MappingValueNode // in the document without the list
	text    string
	entries []yamltext.Entry
	last    bool // the document ends with it
}

// routeBatch is the largest number of routes that the parser gets at once.
const routeBatch = 64

// outline is open, but leaves the routes in document.routes if they are a list with dashes.
func outline(file string, text []byte) (*document, *Error) {
	d := &document{file: file}
	source, err := d.load(text)
	if err != nil {
		return d, err
	}
	list, rest, omitted := cutRoutes(file, source)
	if list == nil {
		return d, d.parse(source, gap{})
	}
	if err = d.parse(rest, omitted); err == nil {
		if list.key = d.emptyKeyAt(omitted.after); list.key != nil {
			d.routes = list
			return d, nil
		}
	}
	whole, problem := open(file, text)
	if problem != nil && problem.Code == CodeTooLarge && err != nil {
		return d, err
	}
	return whole, problem
}

// gap is the lines of a document that the parser does not get.
type gap struct{ after, lines int }

// emptyKeyAt returns the top-level key in a line if it has no value, or nil.
func (d *document) emptyKeyAt(line int) *ast.MappingValueNode {
	if root, ok := d.root.(*ast.MappingNode); ok && !root.IsFlowStyle {
		for _, m := range root.Values {
			if m.Key.GetToken().Position.Line == line && m.Value.GetToken().Type == token.ImplicitNullType {
				return m
			}
		}
	}
	return nil
}

// cutRoutes returns the routes of a text and the text without them. The list is nil if it cannot be read apart.
func cutRoutes(file, source string) (list *routeList, rest string, omitted gap) {
	start := 0
	for line := range strings.Lines(source) {
		start, omitted.after = start+len(line), omitted.after+1
		if value, ok := strings.CutPrefix(line, "routes:"); ok && yamltext.IsBlank(value) && !strings.HasPrefix(value, "#") {
			break
		}
	}
	entries := yamltext.FindEntries(source[start:], omitted.after+1)
	if len(entries) == 0 {
		return nil, "", gap{}
	}
	end := start + entries[len(entries)-1].End
	text := source[start:end]
	if has := yamltext.HasMark; has(source, '&') && (has(text, '*') || has(text, '&') && has(source, '*')) {
		return nil, "", gap{} // an alias needs the text before it
	}
	omitted.lines = strings.Count(text, "\n")
	return &routeList{file: file, text: text, entries: entries, last: end == len(source)}, source[:start] + source[end:], omitted
}

// textOf returns the text of the entries from one index to before another.
func (l *routeList) textOf(from, to int) string {
	return l.text[l.entries[from].Start:l.entries[to-1].End]
}

// parse returns the nodes of the entries from one index to before another, in a document of their own. That
// has no root, and its tokens are not linked, so the settings of a filter keep no other node in memory.
func (l *routeList) parse(from, to int) (*document, []ast.Node, *Error) {
	keys := 1
	source, line := "routes:\n"+l.textOf(from, to), l.entries[from].Line
	if to < len(l.entries) || !l.last {
		source, keys = source+"end: here", 2 // the parser gives a missing value another column at the end of a text
	}
	d := &document{file: l.file, lines: strings.Split(source, "\n"), skipped: line - 2}
	if err := d.parse(source, gap{lines: d.skipped}); err != nil {
		return nil, nil, err
	}
	list, ok := d.find("routes").(*ast.SequenceNode)
	if !ok || len(list.Values) != to-from || len(d.anchors) > 0 || len(d.root.(*ast.MappingNode).Values) != keys {
		return nil, nil, d.syntaxError(fmt.Errorf("a route in line %d or soon after it continues left of its dash", line))
	}
	for t := firstToken(d.root); t != nil; {
		next := t.Next
		t.Prev, t.Next, t = nil, nil, next
	}
	d.root = nil
	return d, list.Values, nil
}

// sameText reports whether two lists, which may be nil, are written alike.
func (l *routeList) sameText(other *routeList) bool {
	return l == other || l != nil && other != nil && l.text == other.text
}
