package config

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// Errors of edits, for errors.Is.
var (
	ErrNoPool        = errors.New("no such pool")
	ErrNoBackend     = errors.New("no such backend")
	ErrBackendExists = errors.New("the backend exists already")
	// ErrByHand means that the YAML is laid out in a way that an automatic edit could damage.
	ErrByHand = errors.New("the configuration cannot be edited safely; edit it by hand")
)

// AddBackend adds a backend to a pool of the document. The rest of the text stays as it is,
// with its comments. The result is well-formed, but not validated.
func AddBackend(doc []byte, pool string, b Backend) ([]byte, error) {
	e, err := newEdit(doc, pool)
	if err != nil {
		return nil, err
	}
	b.Address = canonicalAddress(b.Address)
	if e.index(b.Address) >= 0 {
		return nil, fmt.Errorf("add backend %s to pool %s: %w", b.Address, pool, ErrBackendExists)
	}
	if e.list.IsFlowStyle {
		e.addFlow(e.render(b))
	} else {
		e.addBlock(e.render(b))
	}
	return e.finish(append(e.backends, b))
}

// SetBackend replaces the pool's backend that has the same address as b.
func SetBackend(doc []byte, pool string, b Backend) ([]byte, error) {
	e, err := newEdit(doc, pool)
	if err != nil {
		return nil, err
	}
	b.Address = canonicalAddress(b.Address)
	i := e.index(b.Address)
	if i < 0 {
		return nil, e.notListed()
	}
	item := e.item(i)
	switch {
	case e.hasVariable(item): // the new text would have the variable's present value in its place
		return nil, fmt.Errorf("its entry has a variable: %w", ErrByHand)
	case e.hasComment(i):
		e.setWeight(i, b.Weight) // finish fails if b differs in more than that
	default:
		e.replace(item.start, item.end, e.render(b))
	}
	want := slices.Clone(e.backends)
	want[i] = b
	return e.finish(want)
}

// RemoveBackend removes a backend from a pool.
func RemoveBackend(doc []byte, pool, address string) ([]byte, error) {
	e, err := newEdit(doc, pool)
	if err != nil {
		return nil, err
	}
	i := e.index(canonicalAddress(address))
	if i < 0 {
		return nil, e.notListed()
	}
	if e.list.IsFlowStyle {
		e.removeFlow(i)
	} else {
		e.removeBlock(i)
	}
	return e.finish(slices.Delete(slices.Clone(e.backends), i, i+1))
}

// render writes a backend for the edited file. A file in JSON stays JSON.
func (e *edit) render(b Backend) string {
	if root, ok := e.doc.root.(*ast.MappingNode); ok && root.IsFlowStyle && quoted(root.Values[0].Key) {
		return backendKey.ReplaceAllString(renderBackend(b), ` "$1": `)
	}
	return renderBackend(b)
}

var backendKey = regexp.MustCompile(` (\w+): `)

// renderBackend writes a backend in its shortest form.
func renderBackend(b Backend) string {
	if b.Equal(Backend{Address: b.Address, Weight: 1}) {
		return fmt.Sprintf("%q", b.Address)
	}
	out := fmt.Sprintf("{ address: %q", b.Address)
	if b.Weight != 1 {
		out += fmt.Sprintf(", weight: %d", b.Weight)
	}
	if b.Backup {
		out += ", backup: true"
	}
	if b.CheckPort != 0 {
		out += fmt.Sprintf(", check_port: %d", b.CheckPort)
	}
	if b.CheckAddress.IsValid() {
		out += fmt.Sprintf(", check_address: %q", b.CheckAddress)
	}
	return out + " }"
}

// edit is one change to a pool's list of backends, made directly in the YAML text.
type edit struct {
	files    []part
	file     int    // index of the file that has the pool; the fields below describe that file
	text     []byte // with line ends converted to \n
	crlf     bool   // the original line ends were \r\n
	doc      *document
	pool     string
	list     *ast.SequenceNode
	backends []Backend
	err      error
}

// span is a range of byte offsets in the text.
type span struct{ start, end int }

// newEdit begins an edit in the file that has the pool.
func newEdit(text []byte, pool string) (e *edit, err error) {
	files := parts("", text)
	for i := range files {
		files[i].text = withMarks(files[i].text)
	}
	for i := range files {
		e, err = newFileEdit(files, i, pool)
		if !errors.Is(err, ErrNoPool) {
			break
		}
	}
	return e, err
}

func newFileEdit(files []part, file int, pool string) (*edit, error) {
	text := files[file].text
	doc, err := outline("", text, otherPools(pool))
	if err != nil {
		return nil, Errors{err}
	}
	e := &edit{files: files, file: file, text: bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), doc: doc, pool: pool}
	e.crlf = len(e.text) < len(text)
	if e.crlf && bytes.Count(text, []byte("\r\n")) < bytes.Count(text, []byte("\n")) {
		e.err = fmt.Errorf("some lines end with CRLF and others with LF: %w", ErrByHand)
	}
	if doc.find("pools", pool) == nil {
		return nil, fmt.Errorf("pool %s: %w", pool, ErrNoPool)
	}
	if err := e.openList(); err != nil {
		return nil, err
	}
	e.backends = e.doc.backends(pool)
	return e, nil
}

// openList finds the list of backends. If a single backend is written without a list, openList first adds brackets
// around that backend.
func (e *edit) openList() error {
	n := e.doc.find("pools", e.pool, "backends")
	if at, ok := e.single(n); ok {
		e.replace(at.start, at.end, "["+string(e.text[at.start:at.end])+"]")
		doc, err := outline("", e.text, otherPools(e.pool))
		if err != nil {
			return Errors{err}
		}
		e.doc, n = doc, doc.find("pools", e.pool, "backends")
	}
	var ok bool
	e.list, ok = n.(*ast.SequenceNode)
	if !ok {
		return fmt.Errorf("the backends of pool %s are not a plain list: %w", e.pool, ErrByHand)
	}
	return nil
}

// single returns the span of a backend that is written without a list. ok is false for a block mapping or an alias.
func (e *edit) single(n ast.Node) (at span, ok bool) {
	switch n := n.(type) {
	case *ast.StringNode:
		return e.tokenSpan(n.GetToken()), e.err == nil
	case *ast.MappingNode:
		if n.IsFlowStyle {
			return span{e.tokenSpan(n.Start).start, e.tokenSpan(n.End).end}, e.err == nil
		}
	}
	return span{}, false
}

// find returns the node at a path of keys. It does not follow aliases.
func (d *document) find(path ...string) ast.Node {
	n := d.root
	for _, key := range path {
		next := Node{d, n}.Key(key)
		if next.node == n {
			return nil
		}
		n = next.node
	}
	return n
}

// backends decodes the backends of a pool, ignoring errors.
func (d *document) backends(pool string) []Backend {
	var list []Backend
	dec := newDecoder(d, map[any]Node{})
	dec.value(d.find("pools", pool, "backends"), reflect.ValueOf(&list).Elem(), field{})
	for i := range list {
		list[i].Address = canonicalAddress(list[i].Address)
	}
	return list
}

func (e *edit) index(address string) int {
	return slices.IndexFunc(e.backends, func(b Backend) bool { return b.Address == address })
}

// notListed returns the error for an address that the list does not spell out.
func (e *edit) notListed() error {
	for _, n := range ast.Filter(ast.StringType, e.list) {
		if hasVariable(n.GetToken().Value) {
			return fmt.Errorf("its address comes from a variable: %w", ErrByHand)
		}
	}
	return fmt.Errorf("pool %s: %w", e.pool, ErrNoBackend)
}

func (e *edit) hasVariable(at span) bool {
	return at.start < at.end && bytes.Contains(e.text[at.start:at.end], []byte("$"+openMark))
}

// offset converts a line and column to a position in the text.
func (e *edit) offset(line, column int) int {
	at := 0
	for range line - 1 {
		next := bytes.IndexByte(e.text[at:], '\n')
		if next < 0 {
			e.fail()
			return len(e.text)
		}
		at += next + 1
	}
	for range column - 1 {
		_, n := utf8.DecodeRune(e.text[at:])
		at += n
	}
	return at
}

func (e *edit) fail() {
	if e.err == nil {
		e.err = fmt.Errorf("backends of pool %s: %w", e.pool, ErrByHand)
	}
}

// tokenSpan returns the span of a token. The edit fails if the token is not there, as after text that the scanner has misread.
func (e *edit) tokenSpan(t *token.Token) span {
	start := e.offset(t.Position.Line, t.Position.Column)
	raw := written(t)
	if start > len(e.text) || !bytes.HasPrefix(e.text[start:], []byte(raw)) {
		e.fail()
		return span{}
	}
	return span{start, start + len(raw)}
}

// item returns the span of the i-th element, without its dash, comma and comment.
func (e *edit) item(i int) span {
	first := firstToken(e.list.Values[i])
	last := e.lastToken(first)
	return span{e.tokenSpan(first).start, e.tokenSpan(last).end}
}

// lastToken returns an element's last token, given the first token. In flow style the element ends at a comma or
// bracket; in block style it ends at the next dash or outer key.
func (e *edit) lastToken(first *token.Token) *token.Token {
	depth := 0
	last := first
	for t := first; t != nil; t = t.Next {
		switch t.Type {
		case token.CommentType:
			continue
		case token.MappingStartType, token.SequenceStartType:
			depth++
		case token.MappingEndType, token.SequenceEndType:
			if depth == 0 {
				return last
			}
			depth--
		case token.CollectEntryType:
			if depth == 0 {
				return last
			}
		}
		inBlock := !e.list.IsFlowStyle && depth == 0 && t != first
		if inBlock && t.Position.Line > first.Position.Line && t.Position.Column < first.Position.Column {
			return last
		}
		last = t
	}
	return last
}

// hasComment reports whether there is a comment inside an element.
func (e *edit) hasComment(i int) bool {
	first := firstToken(e.list.Values[i])
	for t, last := first, e.lastToken(first); t != nil && t != last; t = t.Next {
		if t.Type == token.CommentType {
			return true
		}
	}
	return false
}

func (e *edit) replace(start, end int, with string) {
	if e.err != nil || start > end || end > len(e.text) {
		e.fail()
		return
	}
	e.text = slices.Concat(e.text[:start], []byte(with), e.text[end:])
}

// setWeight replaces the number after an element's key `weight`.
func (e *edit) setWeight(i, weight int) {
	number, ok := Node{e.doc, e.list.Values[i]}.Key("weight").node.(*ast.IntegerNode)
	if !ok {
		e.fail()
		return
	}
	at := e.tokenSpan(number.GetToken())
	e.replace(at.start, at.end, strconv.Itoa(weight))
}

func (e *edit) addFlow(b string) {
	if len(e.list.Values) == 0 {
		inside := span{e.tokenSpan(e.list.Start).end, e.tokenSpan(e.list.End).start}
		if inside.start < inside.end && bytes.ContainsRune(e.text[inside.start:inside.end], '#') {
			inside.end = inside.start // keep the comments
		}
		e.replace(inside.start, inside.end, b)
		return
	}
	last := e.item(len(e.list.Values) - 1)
	e.replace(last.end, last.end, ", "+b)
}

// addBlock writes a line below the last element, with the same indentation.
func (e *edit) addBlock(b string) {
	last := e.item(len(e.list.Values) - 1)
	end := e.lineEnd(last.end)
	indent := strings.Repeat(" ", e.list.Start.Position.Column-1)
	e.replace(end, end, "\n"+indent+"- "+b)
}

func (e *edit) removeFlow(i int) {
	item := e.item(i)
	switch {
	case len(e.list.Values) == 1:
	case i+1 < len(e.list.Values):
		item.end = e.item(i + 1).start
	default:
		item.start = e.item(i - 1).end
	}
	if item.start > item.end || bytes.ContainsRune(e.text[item.start:item.end], '#') {
		e.fail() // give up rather than delete a YAML comment that may belong to the neighbouring element
	}
	e.replace(item.start, item.end, "")
}

// removeBlock removes the element's lines. If the list becomes empty, [] takes their place.
func (e *edit) removeBlock(i int) {
	item := e.item(i)
	start, end := e.lineStart(item.start), e.lineEnd(item.end)
	if len(e.list.Values) == 1 {
		// A dash may stand right below its key, but YAML wants a bracket further to the right.
		key := Node{e.doc, e.doc.find("pools", e.pool)}.key("backends").node.GetToken()
		indent := strings.Repeat(" ", max(e.list.Start.Position.Column, key.Position.Column+2)-1)
		e.replace(start, end, indent+"[]")
		return
	}
	if strings.TrimSpace(string(e.text[start:item.start])) != "-" {
		e.fail() // the line holds something besides the element
		return
	}
	e.replace(start, min(end+1, len(e.text)), "")
}

func (e *edit) lineStart(at int) int { return bytes.LastIndexByte(e.text[:at], '\n') + 1 }

func (e *edit) lineEnd(at int) int {
	end := bytes.IndexByte(e.text[at:], '\n')
	if end < 0 {
		return len(e.text)
	}
	return at + end
}

// finish compares the edited text with the original. The pool must have the expected
// backends, and nothing else may differ.
func (e *edit) finish(want []Backend) ([]byte, error) {
	if e.err != nil {
		return nil, e.err
	}
	after, err := outline("", e.text, otherPools(e.pool))
	if err != nil || !slices.Equal(after.backends(e.pool), want) || !sameBut(e.doc, after, "pools", e.pool, "backends") {
		e.fail()
		return nil, e.err
	}
	if e.crlf {
		e.text = bytes.ReplaceAll(e.text, []byte("\n"), []byte("\r\n"))
	}
	e.files[e.file].text = e.text
	return withoutMarks(joinParts(e.files)), nil
}
