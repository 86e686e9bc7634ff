package config

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"

	"github.com/cirque-lb/lb/internal/textfile"
)

// The limits of a document.
const (
	maxDocument = 16 << 20
	// maxTokens limits each call to the parser, which needs half a kilobyte per token, and stack space for each key.
	maxTokens = 1_400_000
	// maxKeys limits the number of keys in a mapping, because parsing time grows with the square of that number. Long
	// runs of simple "key: value" lines are exempt, because they are parsed in batches (see liftPairs).
	maxKeys = 10_000
	// maxPathBytes limits the keys above all tokens together, because the parser stores with each value the path of its keys.
	maxPathBytes = 256 << 20
	maxDepth     = 64
	maxExpanded  = 100_000  // the most values that a document's YAML aliases may expand to
	maxRepeated  = 64 << 20 // the most bytes of keys and values that they may repeat
)

// document is a parsed YAML text, together with the data that errors need to point at a position in the text.
type document struct {
	file    string
	flat    bool // the document is a list of backends, see checkFlat
	lines   []string
	skipped int        // number of lines in the file that precede lines[0]
	routes  *routeList // the routes, if they were left out of root; see outline
	root    ast.Node   // nil if the document is empty
	anchors map[*ast.AliasNode]ast.Node
	// Each filter decodes its settings from its own copy of the document. In such a copy, this field records what the
	// filter refers to. In the original, it is nil.
	uses *uses

	pieces     map[ast.Node][]piece // for each list of pools or certificates, the text of its entries; see outline
	omitted    []string             // the text of the pieces that were left out of root
	tokenLines []int32              // the line of each token
	refusals   Errors               // the places that the parser misreads; see align
}

// open parses the text as YAML. It returns only the first syntax error.
func open(file string, text []byte) (*document, *Error) {
	return (&document{file: file}).read(text)
}

func (d *document) read(text []byte) (*document, *Error) {
	source, err := d.load(text)
	if err != nil {
		return d, err
	}
	return d, d.parse(source, nil)
}

// load checks the characters of a text, and returns the text with its line ends converted to LF.
func (d *document) load(text []byte) (string, *Error) {
	if len(text) > maxDocument {
		return "", &Error{Code: CodeTooLarge, File: d.file,
			Message: fmt.Sprintf("the document has %d bytes; the limit is %d", len(text), maxDocument)}
	}
	source := strings.ReplaceAll(string(text), "\r\n", "\n")
	d.lines = strings.Split(source, "\n")
	if !utf8.ValidString(source) {
		line, column := invalidText(d.lines)
		return "", d.errorAt(line, column, 1, CodeSyntax, "this is not UTF-8 text", "")
	}
	if at := strings.IndexByte(source, '\r'); at >= 0 {
		line := strings.Count(source[:at], "\n") + 1
		return "", d.errorAt(line, 1, 1, CodeSyntax, "this line has a carriage return without a line feed", "end lines with a line feed")
	}
	return source, nil
}

// parse parses source and sets d.root. The caller may have cut some of the document's lines out of source. If so, gaps
// lists those lines.
func (d *document) parse(source string, gaps []gap) *Error {
	tokens, err := d.scan(source, gaps)
	if err != nil {
		return err
	}
	if err := d.checkFlat(tokens); err != nil {
		return err
	}
	if err := d.checkPaths(tokens); err != nil {
		return err
	}
	tokens, lifted := liftPairs(tokens)
	if err := d.checkKeys(tokens); err != nil {
		return err
	}
	tree, problem := parser.Parse(tokens, 0, parser.AllowDuplicateMapKey())
	for i := 0; problem == nil && i < len(tree.Docs); i++ {
		problem = lifted.Restore(tree.Docs[i].Body)
	}
	if problem != nil {
		return d.syntaxError(problem)
	}
	return d.setRoot(tree)
}

// checkPaths enforces maxPathBytes.
func (d *document) checkPaths(tokens token.Tokens) *Error {
	type level struct{ column, bytes int } // the column of a key, or 0 for a bracket; the length of the path so far
	path, depth, total := []level{{}}, 0, 0
	for i, t := range tokens {
		switch {
		case t.Type == token.MappingStartType || t.Type == token.SequenceStartType:
			depth++
			path = append(path, level{bytes: path[len(path)-1].bytes})
		case depth > 0 && (t.Type == token.MappingEndType || t.Type == token.SequenceEndType):
			depth--
			for path[len(path)-1].column > 0 {
				path = path[:len(path)-1]
			}
			path = path[:len(path)-1]
		case t.Type == token.MappingValueType && i > 0:
			key := level{max(1, tokens[i-1].Position.Column), len(tokens[i-1].Value)}
			if depth > 0 {
				key.column = 1 // inside brackets, each key replaces the one before
			}
			for path[len(path)-1].column >= key.column {
				path = path[:len(path)-1]
			}
			path = append(path, level{key.column, path[len(path)-1].bytes + key.bytes})
		}
		if total += path[len(path)-1].bytes; total > maxPathBytes {
			return d.errorToken(t, CodeTooLarge, "the keys above this value are too long for so many values", "shorten the keys")
		}
	}
	return nil
}

func (d *document) checkKeys(tokens token.Tokens) *Error {
	var nested nesting
	for _, t := range tokens {
		nested.tooDeep(t)
		if nested.keys > maxKeys {
			return d.errorToken(t, CodeTooLarge, fmt.Sprintf("a mapping has more than %d keys", maxKeys), "")
		}
	}
	return nil
}

func (d *document) setRoot(tree *ast.File) *Error {
	for _, doc := range tree.Docs {
		if doc.Body == nil || doc.Body.Type() == ast.CommentType {
			continue
		}
		if doc.Body.Type() == ast.DirectiveType {
			return d.errorNode(doc.Body, CodeYAML, "YAML directives are not supported", "remove the line")
		}
		if d.root != nil {
			return d.errorNode(doc.Body, CodeDocuments, "a second YAML document begins here; a file may hold only one",
				"remove the --- line")
		}
		d.root = doc.Body
	}
	if d.root == nil {
		return nil
	}
	return d.resolve()
}

// release lets the garbage collector free the document's nodes one by one. A configuration keeps a few, such as the
// settings of a filter. Each of them would keep all others in memory, through its document and the links between tokens.
func (d *document) release() {
	if d.root == nil {
		return
	}
	t := firstToken(d.root)
	for t.Prev != nil {
		t = t.Prev
	}
	for t != nil {
		next := t.Next
		t.Prev, t.Next, t = nil, nil, next
	}
	d.root, d.pieces, d.omitted, d.tokenLines = nil, nil, nil, nil
}

// invalidText finds the first character that is not UTF-8.
func invalidText(lines []string) (line, column int) {
	for i, l := range lines {
		if utf8.ValidString(l) {
			continue
		}
		column := 1
		for len(l) > 0 {
			r, n := utf8.DecodeRuneInString(l)
			if r == utf8.RuneError && n == 1 {
				return i + 1, column
			}
			l, column = l[n:], column+1
		}
	}
	return 0, 0
}

// nesting tracks the brackets, lists and mappings that are open at the current token.
type nesting struct {
	flow, dashes, line int

	blocks []block // mappings without braces, outermost first
	keys   int     // number of keys in the innermost mapping
	last   *token.Token
}

// block is a mapping without braces, identified by the column of its keys.
type block struct{ column, keys int }

func (n *nesting) tooDeep(t *token.Token) bool {
	if t.Position.Line != n.line {
		n.dashes, n.line = 0, t.Position.Line
	}
	switch t.Type {
	case token.MappingStartType, token.SequenceStartType:
		n.flow++
	case token.MappingEndType, token.SequenceEndType:
		n.flow--
	case token.SequenceEntryType: // count the dashes, because "- - -" nests lists within one line
		n.dashes++
		n.leave(t.Position.Column)
	case token.MappingValueType:
		n.key(n.last)
	}
	n.last = t
	return n.flow > maxDepth || n.dashes > maxDepth || len(n.blocks) > maxDepth
}

// leave closes the mappings that are indented further than column.
func (n *nesting) leave(column int) {
	for len(n.blocks) > 0 && n.blocks[len(n.blocks)-1].column > column {
		n.blocks = n.blocks[:len(n.blocks)-1]
	}
}

// key counts a key of a mapping without braces.
func (n *nesting) key(t *token.Token) {
	if t == nil || n.flow > 0 {
		return
	}
	n.leave(t.Position.Column)
	if len(n.blocks) == 0 || n.blocks[len(n.blocks)-1].column < t.Position.Column {
		n.blocks = append(n.blocks, block{column: t.Position.Column})
	}
	inner := &n.blocks[len(n.blocks)-1]
	inner.keys++
	n.keys = inner.keys
}

// syntaxError converts the parser's error to an Error.
func (d *document) syntaxError(err error) *Error {
	e, ok := err.(interface {
		GetToken() *token.Token
		GetMessage() string
	})
	if !ok || e.GetToken() == nil {
		return &Error{Code: CodeSyntax, File: d.file, Message: err.Error()}
	}
	return d.errorToken(e.GetToken(), CodeSyntax, e.GetMessage(), syntaxHint(e.GetMessage()))
}

// syntaxHint returns the usual fix for one of the parser's messages.
func syntaxHint(message string) string {
	switch {
	case strings.Contains(message, "tab character"), strings.Contains(message, "'\t'"):
		return "indent with spaces, not tabs"
	case strings.Contains(message, "mapping value is not allowed"):
		return "quote a value that holds a colon and a space"
	case strings.Contains(message, "must be specified"):
		return "separate entries with commas, and quote a value that has several lines"
	case strings.Contains(message, "reserved character"):
		return "quote the value"
	case strings.Contains(message, "unexpected key name"):
		return "give the value above a key, as in - address: 10.0.0.1:80"
	case strings.Contains(message, "value is not allowed in this context"):
		return "check the indentation"
	}
	return ""
}

// resolve finds the value of every alias. As YAML specifies, that is the value of the nearest earlier anchor with the
// same name.
func (d *document) resolve() *Error {
	r := resolver{doc: d, named: map[string]ast.Node{}}
	d.anchors = map[*ast.AliasNode]ast.Node{}
	ast.Walk(&r, d.root)
	if r.err != nil || len(d.anchors) == 0 {
		return r.err
	}
	return d.checkExpansion()
}

type resolver struct {
	doc   *document
	named map[string]ast.Node
	err   *Error
}

func (r *resolver) Visit(n ast.Node) ast.Visitor {
	switch n := n.(type) {
	case *ast.AnchorNode:
		ast.Walk(r, n.Value)
		// Registered only after the value was visited, so that an anchor cannot contain an alias to itself.
		r.named[n.Name.GetToken().Value] = n.Value
		return nil
	case *ast.AliasNode:
		name := n.Value.GetToken().Value
		value := r.named[name]
		if value == nil && r.err == nil {
			hint := nearest(name, keys(r.named))
			if !validName(name) { // probably an unquoted wildcard, such as *.example
				hint = fmt.Sprintf("write %q: text that begins with * needs quotes", "*"+name)
			}
			r.err = r.doc.errorNode(n, CodeAlias, fmt.Sprintf("no anchor %q is defined before this alias", name), hint)
		}
		r.doc.anchors[n] = value
		return nil
	}
	return r
}

// checkExpansion bounds the number of values that aliases repeat. This check runs before any other code follows an
// alias.
func (d *document) checkExpansion() *Error {
	e := expansion{doc: d, known: map[ast.Node]int{}}
	if _, expanded := e.count(d.root); expanded > maxExpanded {
		return d.errorNode(e.largest, CodeTooDeep, fmt.Sprintf("aliases expand to more than %d values", maxExpanded), "")
	}
	repeated := textSize{doc: d}
	for _, target := range d.anchors {
		ast.Walk(&repeated, target)
	}
	if repeated.bytes > maxRepeated {
		d.refusals = append(d.refusals, Refusal(CodeTooLarge, d.file, "write a filter that many routes share once, in their listener",
			"aliases repeat more than %d MiB of text", maxRepeated>>20))
	}
	return nil
}

// textSize adds up the lengths of the keys and values that it visits, and follows aliases.
type textSize struct {
	doc   *document
	bytes int
}

func (s *textSize) Visit(n ast.Node) ast.Visitor {
	s.bytes++ // this bounds the walk, even through aliases in keys, which expansion does not count
	if s.bytes > maxRepeated {
		return nil
	}
	switch n := n.(type) {
	case *ast.AliasNode:
		ast.Walk(s, s.doc.anchors[n])
	case *ast.StringNode:
		s.bytes += len(n.Value)
	}
	return s
}

// expansion counts the values that are written in the text, and those that aliases repeat.
type expansion struct {
	doc       *document
	known     map[ast.Node]int // number of values in each aliased node
	largest   ast.Node         // the alias that expands to the most values
	largestOf int
}

func (e *expansion) count(n ast.Node) (plain, expanded int) {
	var inside []ast.Node
	switch n := n.(type) {
	case *ast.MappingNode:
		for _, m := range n.Values {
			inside = append(inside, m.Value)
		}
	case *ast.SequenceNode:
		inside = n.Values
	case *ast.AnchorNode:
		return e.count(n.Value)
	case *ast.TagNode:
		return e.count(n.Value)
	case *ast.AliasNode:
		return 0, e.alias(n)
	}
	plain = 1
	for _, c := range inside {
		p, x := e.count(c)
		plain, expanded = plain+p, min(expanded+x, 2*maxExpanded)
	}
	return plain, expanded
}

func (e *expansion) alias(n *ast.AliasNode) int {
	target := e.doc.anchors[n]
	if _, ok := e.known[target]; !ok {
		plain, expanded := e.count(target)
		e.known[target] = plain + expanded
	}
	if size := e.known[target]; size > e.largestOf {
		e.largest, e.largestOf = n, size
	}
	return e.known[target]
}

// errorNode returns an error at the position of a node.
func (d *document) errorNode(n ast.Node, code, message, hint string) *Error {
	if n == nil {
		return &Error{Code: code, File: d.file, Message: message, Hint: hint}
	}
	return d.errorToken(firstToken(n), code, message, hint)
}

func (d *document) errorToken(t *token.Token, code, message, hint string) *Error {
	width := 1
	if v := strings.TrimSpace(t.Origin); t.Type != token.ImplicitNullType && v != "" && !strings.Contains(v, "\n") {
		width = utf8.RuneCountInString(v)
	}
	return d.errorAt(t.Position.Line, t.Position.Column, width, code, message, hint)
}

func (d *document) errorAt(line, column, width int, code, message, hint string) *Error {
	e := &Error{Code: code, File: d.file, Line: line, Column: column, Width: width, Message: message, Hint: hint}
	if at := line - d.skipped - 1; at >= 0 && at < len(d.lines) {
		e.excerpt(d.lines[at])
		if (code == CodeSyntax || code == CodeUnknownKey || code == CodeType) && strings.Contains(e.Excerpt, "\u00a0") {
			e.Hint = "this line has a no-break space (U+00A0), as text from a web page may; write a plain space"
		}
		if strings.Contains(d.lines[at], "\x00") {
			e.Hint = "this line " + textfile.ErrNUL.Error()
		}
	}
	return e
}

// firstToken returns the token with which a node begins. For a mapping, the node's own token is the first colon, which
// is not where the mapping begins.
func firstToken(n ast.Node) *token.Token {
	switch n := n.(type) {
	case *ast.MappingNode:
		if !n.IsFlowStyle && len(n.Values) > 0 {
			return firstToken(n.Values[0].Key)
		}
	case *ast.MappingValueNode:
		return firstToken(n.Key)
	case *ast.SequenceNode:
		if n.Start == nil && len(n.Values) > 0 {
			return firstToken(n.Values[0])
		}
	case *ast.LiteralNode:
		return n.Start
	}
	return n.GetToken()
}
