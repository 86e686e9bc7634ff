package config

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// Objects extracts the part of a document that a cluster can share. That part consists of the included files and the
// sections `listeners`, `routes`, `pools`, `services`, `acme` and `protect`. Comments are kept. The result is nil if
// the document is not YAML.
func Objects(doc []byte) []byte {
	files := parts("", doc)
	files[0].text = sections(files[0].text, func(key string) bool { return slices.Contains(objectSections, key) })
	return joinParts(files)
}

// Settings returns the node's own settings: all sections of a document that Objects leaves out.
func Settings(doc []byte) []byte {
	return sections(parts("", doc)[0].text, func(key string) bool { return !slices.Contains(objectSections, key) })
}

// Protect returns the protect section of a document, or nil.
func Protect(doc []byte) []byte {
	main := parts("", doc)[0].text
	if !bytes.Contains(main, []byte(protectSection)) {
		return nil
	}
	if text := sections(main, func(key string) bool { return key == protectSection }); len(text) > 0 {
		return text
	}
	return nil
}

// Join combines settings and objects into one document. Parse gives the same result for the combined document as
// ParseWith does for the two separate ones.
func Join(settings, objects []byte) []byte {
	own := bytes.TrimRight(sections(parts("", settings)[0].text, settingsBeside(objects)), "\n")
	// A document with a leading --- or enclosing braces cannot be appended to another. The call to Objects() removes
	// both.
	return slices.Concat(own, []byte("\n"), Objects(objects))
}

// sections returns the parts of a document whose top-level keys are wanted.
func sections(text []byte, want func(key string) bool) []byte {
	doc, err := outline("", withMarks(text), omitAll)
	if err != nil || doc.root == nil {
		return nil
	}
	root, ok := doc.root.(*ast.MappingNode)
	if !ok {
		return nil
	}
	if root.IsFlowStyle {
		return withoutMarks(flowSections(root, want))
	}
	lines := bytes.SplitAfter(text, []byte("\n"))
	var out []byte
	for i, m := range root.Values {
		from := sectionStart(lines, firstToken(m).Position.Line-1)
		to := len(lines)
		if i == 0 && want("") {
			from = 0 // keep the comments at the top of the file with the node's settings
		}
		if i+1 < len(root.Values) {
			to = sectionStart(lines, firstToken(root.Values[i+1]).Position.Line-1)
		}
		if key, _ := scalarText(m.Key); want(key) {
			out = append(out, bytes.Join(lines[from:to], nil)...)
		}
	}
	return withoutEnd(out)
}

// withoutEnd removes the YAML end marker (...), so that other sections can follow.
func withoutEnd(text []byte) []byte {
	if end := bytes.LastIndex(text, []byte("\n...")); end >= 0 && len(bytes.TrimSpace(text[end+4:])) == 0 {
		return text[:end+1]
	}
	return text
}

// sectionStart returns the index of the line at which a section begins, given the line of its key. Comment lines
// directly above the key belong to the section.
func sectionStart(lines [][]byte, line int) int {
	for line > 0 && bytes.HasPrefix(bytes.TrimLeft(lines[line-1], " \t"), []byte("#")) {
		line--
	}
	return line
}

// flowSections returns the wanted sections of a document that is written in flow style, such as JSON.
func flowSections(root *ast.MappingNode, want func(key string) bool) []byte {
	var out strings.Builder
	for _, m := range root.Values {
		if key, _ := scalarText(m.Key); want(key) {
			out.WriteString(key + ": " + strings.TrimSpace(m.Value.String()) + "\n")
		}
	}
	return []byte(out.String())
}

// sameBut reports whether two documents are equal, apart from the value at a path of keys.
func sameBut(a, b *document, path ...string) bool {
	return a.routes.sameText(b.routes) && slices.Equal(a.omitted, b.omitted) && sameNodes(Node{a, a.root}, Node{b, b.root}, path)
}

func sameNodes(a, b Node, but []string) bool {
	a.node, _ = newDecoder(a.doc, nil).plain(a.node)
	b.node, _ = newDecoder(b.doc, nil).plain(b.node)
	if a.node == nil || b.node == nil {
		return a.node == b.node
	}
	switch x := a.node.(type) {
	case *ast.MappingNode:
		y, ok := b.node.(*ast.MappingNode)
		return ok && slices.EqualFunc(x.Values, y.Values, func(m, n *ast.MappingValueNode) bool {
			return sameEntries(a.doc, b.doc, m, n, but)
		})
	case *ast.SequenceNode:
		y, ok := b.node.(*ast.SequenceNode)
		return ok && slices.EqualFunc(x.Values, y.Values, func(m, n ast.Node) bool {
			return sameNodes(Node{a.doc, m}, Node{b.doc, n}, nil)
		})
	}
	s, scalar1 := scalarText(a.node)
	t, scalar2 := scalarText(b.node)
	return scalar1 == scalar2 && s == t && kindOf(a.node) == kindOf(b.node)
}

// sameEntries reports whether two mapping entries have the same key and value. The last argument is the path of keys to
// one nested value that may differ.
func sameEntries(a, b *document, m, n *ast.MappingValueNode, but []string) bool {
	key, _ := scalarText(m.Key)
	other, _ := scalarText(n.Key)
	if key != other {
		return false
	}
	if len(but) == 0 || but[0] != key {
		return sameNodes(Node{a, m.Value}, Node{b, n.Value}, nil)
	}
	return len(but) == 1 || sameNodes(Node{a, m.Value}, Node{b, n.Value}, but[1:])
}

// DataDirOf returns the node.data_dir that a document sets, or else the default. It works even if the document has
// errors or is not valid YAML.
func DataDirOf(doc []byte) string {
	return cmp.Or(directoryOf(doc, "data_dir", func(c *Config) string { return c.Node.DataDir }), thisHost().dataDir())
}

// RunDirOf is DataDirOf for node.run_dir.
func RunDirOf(doc []byte) string {
	h := thisHost()
	return cmp.Or(directoryOf(doc, "run_dir", func(c *Config) string { return c.Node.RunDir }), h.runDir()+h.suffix("."))
}

// directoryOf returns the value of a key of the section node, or "". If that section is invalid, it searches the text for the
// key in block or flow style, outside comments.
func directoryOf(doc []byte, key string, field func(*Config) string) string {
	main := parts("", doc)[0].text
	node := sections(main, func(key string) bool { return key == "node" })
	if c, err := Parse(node, Options{}); err == nil && bytes.Contains(node, []byte(key)) {
		return field(c)
	}
	pattern := regexp.MustCompile(`(?m)^[^#\n]*?\b` + key + `["']?\s*:\s*("[^"\n]*"|'[^'\n]*'|[^\s,}]+)`)
	if found := pattern.FindSubmatch(main); found != nil {
		return strings.Trim(string(found[1]), `"'`)
	}
	return ""
}
