package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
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
		// Go backwards, so that a replacement does not shift the columns of the values that are still to be replaced.
		for _, n := range slices.Backward(e.values) {
			before := x.lookups
			if v, ok := e.replace(n); ok {
				v.isSecret = x.lookups > before
				x.add(e, n.GetToken().Position.Line, v)
			}
		}
		files[i].text, x.errs = []byte(unmark.Replace(strings.Join(e.lines, "\n"))), append(x.errs, e.errs...)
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
		doc.lines[i] = unmark.Replace(line)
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
func withoutMarks(text []byte) []byte {
	if !bytes.Contains(text, []byte(openMark)) {
		return text
	}
	return []byte(unmark.Replace(string(text)))
}

// The marks replace the punctuation in variables. They are Unicode private-use characters.
const openMark = "\ue000"

var (
	mark = strings.NewReplacer("{", openMark,
		"}", "\ue001", ":", "\ue002", ",", "\ue003", "[", "\ue004", "]", "\ue005", "#", "\ue006")
	unmark = strings.NewReplacer(openMark,
		"{", "\ue001", "}", "\ue002", ":", "\ue003", ",", "\ue004", "[", "\ue005", "]", "\ue006", "#")
	bracedName = regexp.MustCompile(`\$\{\w*(?::-[^{}\n]*|[^{}\n,\]]*)\}`)
)

type expander struct {
	doc    *document
	lines  []string
	lookup func(string) (string, bool)
	values []*ast.StringNode // the values that contain a variable, from left to right within each line
	errs   Errors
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

// replace rewrites a node's value in its line, with the variables substituted.
func (e *expander) replace(n *ast.StringNode) (_ expandedValue, ok bool) {
	at := n.GetToken().Position
	line := []rune(e.lines[at.Line-1])
	before, rest := string(line[:at.Column-1]), string(line[at.Column-1:])
	source := n.Value
	if quoted(n) {
		source = quotedText.FindString(rest)
	}
	if source == "" || !strings.HasPrefix(rest, source) {
		e.report(n, "write it on one line", "a value with a variable has several lines")
		return expandedValue{}, false
	}
	value := e.value(n, n.Value)
	if quoted(n) || !plainText.MatchString(value) {
		text, _ := json.Marshal(value) // cannot fail; a JSON string is also a valid YAML string
		value = string(text)
	}
	e.lines[at.Line-1] = before + value + rest[len(source):]
	return expandedValue{column: at.Column, written: utf8.RuneCountInString(source), expanded: utf8.RuneCountInString(value)}, true
}

var (
	quotedText   = regexp.MustCompile(`^(?:"(?:[^"\\]|\\.)*"|'(?:[^']|'')*')`)
	variableText = regexp.MustCompile(`\$\$\{|\$\{[^}]*\}?`)
	variableName = regexp.MustCompile(`^\$\{([A-Za-z_][A-Za-z0-9_]*)(:-[^{]*)?\}$`)
	groupNumber  = regexp.MustCompile(`^\$\{\d+\}$`)
	// plainText matches names, numbers, durations and paths, which need no quotes.
	plainText = regexp.MustCompile(`^[A-Za-z0-9/][A-Za-z0-9_./%-]*$`)
)

// value replaces the variables in the text of a node.
func (e *expander) value(n ast.Node, marked string) string {
	return variableText.ReplaceAllStringFunc(unmark.Replace(marked), func(text string) string { return e.variable(n, text) })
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
