package config

import (
	"bytes"
	"slices"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// Migrate brings a text that an earlier build has stored up to date. Earlier builds accept the result too, so that old and
// new nodes can share it, and all lines keep their numbers. A text that this build accepts is returned unchanged.
//
// Never call it for a user's own file, whose error names the new spelling.
func Migrate(text []byte) []byte {
	if !bytes.Contains(text, []byte("early_hints")) || !bytes.Contains(text, []byte("h2")) {
		return text
	}
	files := parts("", text)
	for i := range files {
		files[i].text = dropEarlyHintsH2(files[i].text)
	}
	return joinParts(files)
}

// dropEarlyHintsH2 removes `early_hints: h2` from the listeners of one file. That value was the default, so the earlier
// builds behave the same without it.
func dropEarlyHintsH2(text []byte) []byte {
	marked := withMarks(text)
	doc, problem := outline("", marked, func(string) bool { return true })
	if problem != nil || doc.root == nil {
		return text // Parse reports the problem
	}
	e := &edit{text: marked, doc: doc}
	var changes []replacement
	dropped := map[ast.Node]bool{}
	for _, listener := range doc.entriesOf(doc.valueOf(doc.root, "listeners")) {
		for _, entry := range doc.entriesOf(listener.Value) {
			key, _ := scalarText(entry.Key)
			value, _ := scalarText(doc.bare(entry.Value))
			if key == "early_hints" && value == "h2" && !dropped[entry.Value] {
				dropped[entry.Value] = true
				changes = append(changes, e.removal(entry))
			}
		}
	}
	// An anchor disappears with its entry, so its other aliases get the value itself.
	for alias, target := range doc.anchors {
		for value := range dropped {
			if anchor, ok := value.(*ast.AnchorNode); ok && anchor.Value == target && !dropped[alias] {
				changes = append(changes, replacement{span{e.tokenSpan(alias.Start).start, e.tokenSpan(endToken(alias)).end}, "h2"})
			}
		}
	}
	slices.SortFunc(changes, func(a, b replacement) int { return b.start - a.start })
	for _, c := range changes {
		e.replace(c.start, c.end, c.with)
	}
	if e.err != nil || changes == nil {
		return text
	}
	return withoutMarks(e.text)
}

// replacement is a span of a text with its new content.
type replacement struct {
	span
	with string
}

// removal returns the replacement that removes an entry of a mapping, with one comma. It keeps the line ends.
func (e *edit) removal(entry *ast.MappingValueNode) replacement {
	first, last := firstToken(entry.Key), endToken(entry.Value)
	if _, isBlock := entry.Value.(*ast.LiteralNode); isBlock {
		return e.blank(span{e.tokenSpan(first).start, e.lineEnd(e.offset(last.Position.Line+1, 1))})
	}
	switch {
	case last.NextType() == token.CollectEntryType:
		last = last.Next
	case first.PreviousType() == token.CollectEntryType:
		first = first.Prev
	}
	return e.blank(span{e.tokenSpan(first).start, e.tokenSpan(last).end})
}

// blank returns the replacement that leaves only the line ends of a span, and removes the spaces before it.
func (e *edit) blank(at span) replacement {
	if e.err != nil {
		return replacement{}
	}
	at.start = len(bytes.TrimRight(e.text[:at.start], " "))
	isText := func(b byte) bool { return b != '\r' && b != '\n' }
	return replacement{at, string(slices.DeleteFunc(slices.Clone(e.text[at.start:at.end]), isText))}
}

// endToken returns the last token of a scalar or an alias. For a block scalar, that is its indicator.
func endToken(n ast.Node) *token.Token {
	switch n := n.(type) {
	case *ast.AnchorNode:
		return endToken(n.Value)
	case *ast.AliasNode:
		return endToken(n.Value)
	}
	return n.GetToken()
}

// bare returns the value behind an anchor or an alias.
func (d *document) bare(n ast.Node) ast.Node {
	switch n := n.(type) {
	case *ast.AnchorNode:
		return d.bare(n.Value)
	case *ast.AliasNode:
		return d.bare(d.anchors[n])
	}
	return n
}

// entriesOf returns the entries of a mapping, or nil for any other node.
func (d *document) entriesOf(n ast.Node) []*ast.MappingValueNode {
	if m, ok := d.bare(n).(*ast.MappingNode); ok {
		return m.Values
	}
	return nil
}

// valueOf returns the value of a key in a mapping, or nil.
func (d *document) valueOf(n ast.Node, key string) ast.Node {
	for _, entry := range d.entriesOf(n) {
		if text, _ := scalarText(entry.Key); text == key {
			return entry.Value
		}
	}
	return nil
}
