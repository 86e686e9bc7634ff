package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/ast"
)

// Expand substitutes variables in a document's values: ${NAME} becomes the value of NAME. To get a literal "${", write
// "$${". A variable cannot change the document's structure or line numbers, whatever it contains. Comments and block
// scalars (| and >) stay unchanged.
//
// If some variables are not set or empty, Expand returns an Errors with their positions. It still returns valid text, so that
// the caller can read the other settings.
func Expand(file string, text []byte, lookup func(name string) (string, bool)) ([]byte, error) {
	x := newSubstitution(lookup)
	text = x.expand(file, text)
	return text, x.errs.sorted()
}

// expand does the work of Expand, and records what it has replaced.
func (x *substitution) expand(file string, text []byte) []byte {
	if x == nil {
		return text
	}
	files := parts(file, text)
	for i, f := range files {
		if !bytes.Contains(f.text, []byte("${")) {
			continue
		}
		e := newExpander(f.file, f.text, x.lookup, outlineVariables)
		if e != nil && !e.visitRoutes() {
			e = newExpander(f.file, f.text, x.lookup, open)
		}
		if e == nil {
			continue // Parse reports the problem
		}
		ast.Walk(e, e.doc.root)
		e.replaceAll(x)
		x.notes = append(x.notes, e.notes...)
		files[i].text, x.errs = []byte(unmarked(strings.Join(e.lines, "\n"))), append(x.errs, e.errs...)
	}
	return joinParts(files)
}

// newExpander parses a text with variables. It returns nil if the text is empty or not YAML.
func newExpander(file string, text []byte, lookup func(string) (string, bool), open func(string, []byte) (*document, *Error)) *expander {
	marked := withMarks(text)
	doc, problem := open(file, marked)
	if problem != nil || doc.root == nil {
		return nil
	}
	for i, line := range doc.lines {
		doc.lines[i] = unmarked(line)
	}
	return &expander{doc: doc, lines: strings.Split(string(marked), "\n"), lookup: lookup}
}

// withMarks makes a text with variables valid YAML. Inside [] and {}, the parser would read a variable's braces, and any
// punctuation in the variable's default, as syntax. So each of these characters is replaced with a one-character mark,
// which keeps the columns intact.
func withMarks(text []byte) []byte {
	if !bytes.Contains(text, []byte("${")) {
		return text
	}
	return []byte(bracedName.ReplaceAllStringFunc(string(text), mark.Replace))
}

// withoutMarks is the inverse of withMarks.
func withoutMarks(text []byte) []byte { return []byte(unmarked(string(text))) }

func unmarked(text string) string {
	if !strings.Contains(text, "$"+openMark) {
		return text
	}
	return markedName.ReplaceAllStringFunc(text, unmark.Replace)
}

// The marks replace the punctuation in variables. They are noncharacters, which Unicode reserves for such internal use.
const openMark, closeMark = "\ufdd0", "\ufdd1"

var (
	mark       = strings.NewReplacer("{", openMark, "}", closeMark, ":", "\ufdd2", ",", "\ufdd3", "[", "\ufdd4", "]", "\ufdd5", "#", "\ufdd6")
	unmark     = strings.NewReplacer(openMark, "{", closeMark, "}", "\ufdd2", ":", "\ufdd3", ",", "\ufdd4", "[", "\ufdd5", "]", "\ufdd6", "#")
	markedName = regexp.MustCompile(`\$` + openMark + `[^` + closeMark + `]*` + closeMark + `?`)
	bracedName = regexp.MustCompile(`\$\{\w*(?::-[^{}\n]*|[^{}\n,\]]*)\}`)
)

type expander struct {
	doc    *document
	lines  []string
	lookup func(string) (string, bool)
	values []*ast.StringNode // the values that contain a variable
	errs   Errors
	notes  Errors
}

// visitRoutes handles the routes that func outline has left unparsed. It parses each route that contains a variable,
// and adds the values with variables to e.values. It returns false if such a route has a syntax error.
func (e *expander) visitRoutes() bool {
	list := e.doc.routes
	for i := 0; list != nil && i < len(list.entries); i++ {
		if !hasVariable(list.textOf(i, i+1)) {
			continue
		}
		_, nodes, err := list.parse(i, i+1)
		if err != nil {
			return false
		}
		ast.Walk(e, nodes[0])
	}
	return true
}

// outlineVariables calls outline, and lets it skip the pools and certificates that contain no variable.
func outlineVariables(file string, marked []byte) (*document, *Error) {
	return outline(file, marked, func(piece string) bool { return !hasVariable(piece) })
}

func hasVariable(marked string) bool {
	return strings.Contains(marked, "$"+openMark) || strings.Contains(marked, "${")
}

// Visit collects the values with a variable.
func (e *expander) Visit(n ast.Node) ast.Visitor {
	switch n := n.(type) {
	case *ast.LiteralNode:
		return nil
	case *ast.StringNode:
		if hasVariable(n.Value) {
			e.values = append(e.values, n)
		}
	}
	return e
}

// replaceAll substitutes the variables in e.lines, and records them in x.
func (e *expander) replaceAll(x *substitution) {
	byLine := map[int][]*ast.StringNode{}
	for _, n := range e.values {
		byLine[n.Token.Position.Line] = append(byLine[n.Token.Position.Line], n)
	}
	// Go backwards, because a value with several lines changes the beginning of its last line.
	for _, line := range slices.Backward(slices.Sorted(maps.Keys(byLine))) {
		var pieces []string
		var values []expandedValue
		rest := e.lines[line-1]
		for _, n := range slices.Backward(byLine[line]) {
			at := n.Token.Position
			source, further, hasMore := strings.Cut(written(n.Token), "\n")
			if at.Offset > len(rest) || !strings.HasPrefix(rest[at.Offset:], source) {
				e.report(n, "write it in quotes, on one line", "the YAML parser has lost the place of this value")
				continue
			}
			if hasMore {
				e.blank(line, further)
			}
			before := x.lookups
			value := e.expanded(n)
			pieces, rest = append(pieces, rest[at.Offset+len(source):], value), rest[:at.Offset]
			values = append(values, expandedValue{
				column: at.Column, written: utf8.RuneCountInString(source), expanded: utf8.RuneCountInString(value),
				isSecret: x.lookups > before,
			})
		}
		slices.Reverse(pieces)
		e.lines[line-1] = rest + strings.Join(pieces, "")
		x.lines[fileLine{e.doc.file, line}] = &expandedLine{written: e.doc.lines[line-1], expanded: e.lines[line-1], values: values}
	}
}

// blank overwrites with spaces the further lines of a value, which follow the line with the given number.
func (e *expander) blank(line int, further string) {
	for text := range strings.SplitSeq(further, "\n") {
		e.lines[line] = strings.Repeat(" ", utf8.RuneCountInString(text)) + strings.TrimPrefix(e.lines[line], text)
		line++
	}
}

// expanded returns a node as YAML on one line, with the variables substituted.
func (e *expander) expanded(n *ast.StringNode) string {
	text := n.Value
	if !quoted(n) {
		text = foldLines(written(n.Token)) // the scanner drops tabs
	}
	value := e.value(n, text)
	if !quoted(n) && plainText.MatchString(value) {
		return value
	}
	inQuotes, _ := json.Marshal(value) // cannot fail; a JSON string is also a valid YAML string
	return string(inQuotes)
}

var (
	variableText = regexp.MustCompile(`\$\$\{|\$\{[^}]*\}?`)
	variableName = regexp.MustCompile(`^\$\{([A-Za-z_][A-Za-z0-9_]*)(:-[^{]*)?\}$`)
	groupNumber  = regexp.MustCompile(`^\$\{\d+\}$`)
	// plainText matches names, numbers, durations and paths, which need no quotes.
	plainText = regexp.MustCompile(`^[A-Za-z0-9/][A-Za-z0-9_./%-]*$`)
)

// value replaces the variables in the text of a node.
func (e *expander) value(n ast.Node, marked string) string {
	return variableText.ReplaceAllStringFunc(unmarked(marked), func(text string) string { return e.variable(n, text) })
}

// variable returns the value of "${NAME}" or "${NAME:-default}", and "${" for "$${".
func (e *expander) variable(n ast.Node, text string) string {
	if text == "$${" {
		return "${"
	}
	name := variableName.FindStringSubmatch(text)
	if name == nil {
		hint := "write ${NAME:-TEXT} for a variable with a default, or $${ for the text ${"
		if groupNumber.MatchString(text) {
			hint = "write $" + text + " for a group of the regex"
		}
		e.report(n, hint, "%s is not a variable such as ${NAME}", text)
		return text
	}
	value, ok := e.lookup(name[1])
	e.noteValue(n, name[1], value)
	if preset, has := strings.CutPrefix(name[2], ":-"); has {
		return cmp.Or(value, preset) // as in a shell, an empty value also selects the default
	}
	if !ok {
		hint := "set it in node.variables_file or the environment, give it a default as in ${" + name[1] + ":-TEXT}, " +
			"or write $" + text + " for this text"
		if name[1] == strings.ToLower(name[1]) { // a lower-case name is probably a variable from another proxy
			hint = hintForValue("variable", text, hint)
		}
		e.reportMissing(n, name[1], "not set", hint)
		return text
	}
	if value == "" { // an empty secret would let everybody in
		e.reportMissing(n, name[1], "empty", "give it a value, or write ${"+name[1]+":-} if it may be empty")
		return text
	}
	return value
}

// noteValue adds a note about a value that was probably written for a shell, which would drop a part of it.
func (e *expander) noteValue(n ast.Node, name, value string) {
	var has string
	switch {
	case len(e.notes) == maxNotes:
		return
	case value != "" && quotedLength(value) == len(value):
		has = "quotes around it"
	case strings.Trim(value, " \t") != value:
		has = "a space at its beginning or end"
	case strings.Contains(value, " #") || strings.Contains(value, "\t#"):
		has = "a # after a space"
	default:
		return
	}
	e.notes = append(e.notes, Node{e.doc, n}.note(fmt.Sprintf("the value of variable %s has %s", name, has),
		"lbd uses everything after the =, so remove what does not belong to the value"))
}

func (e *expander) reportMissing(n ast.Node, name, state, hint string) {
	if len(e.errs) < maxErrors {
		e.report(n, hint, "variable %s is %s", name, state)
		e.errs[len(e.errs)-1].Variable = name
	}
}

func (e *expander) report(n ast.Node, hint, format string, args ...any) {
	if len(e.errs) < maxErrors {
		e.errs = append(e.errs, e.doc.errorNode(n, CodeVariable, fmt.Sprintf(format, args...), hint))
	}
}
