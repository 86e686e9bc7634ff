package daemon_test

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/manual"
)

const fullExample = "../examples/full.yaml"

// TestTheFullExampleHasEveryKeyAndItsMeaning wants the meaning of each key behind the first
// line of examples/full.yaml that has the key. With UPDATE=1 it writes these comments.
func TestTheFullExampleHasEveryKeyAndItsMeaning(t *testing.T) {
	text, err := os.ReadFile(fullExample)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := config.Parse(text, config.Options{File: fullExample, Filters: filter.Check()}); err != nil {
		t.Error(err)
	}
	r := newReference(t)
	e := readExample(t, r, text)
	lines := strings.Split(string(text), "\n")
	explained := map[int]*row{}
	for _, w := range r.rows {
		line, found := e.lines[w.path]
		switch other := explained[line]; {
		case needsProgram(w.path):
			continue
		case !found:
			t.Errorf("%s: the example lacks %s", fullExample, w.path)
			continue
		case other != nil:
			t.Errorf("%s:%d: %s and %s need a line each", fullExample, line, other.path, w.path)
		}
		explained[line] = w
		code, _, _ := strings.Cut(lines[line-1], " # ")
		lines[line-1] = strings.TrimRight(code, " ") + " # " + w.meaning()
	}
	manual.Check(t, fullExample, []byte(strings.Join(lines, "\n")))
}

// needsProgram reports whether stock lbd rejects each value of a key.
func needsProgram(path string) bool { return strings.HasSuffix(path, ".func") }

// example has the first line and value of each key in a document.
type example struct {
	rows   map[string]*row
	lines  map[string]int
	values map[string]string
}

func readExample(t *testing.T, r *reference, text []byte) *example {
	t.Helper()
	file, err := parser.ParseBytes(bytes.TrimSpace(text), 0)
	if err != nil {
		t.Fatal(err)
	}
	e := &example{rows: map[string]*row{}, lines: map[string]int{}, values: map[string]string{}}
	for _, w := range r.rows {
		e.rows[w.path] = w
	}
	e.walk("", file.Docs[0].Body)
	return e
}

func (e *example) walk(path string, n ast.Node) {
	switch n := n.(type) {
	case *ast.SequenceNode:
		for _, item := range n.Values {
			e.walk(path+"[]", item)
		}
	case ast.MapNode:
		for it := n.MapRange(); it.Next(); {
			e.key(path, it.KeyValue())
		}
	}
}

func (e *example) key(path string, n *ast.MappingValueNode) {
	at := strings.TrimPrefix(path+"."+n.Key.String(), ".")
	if e.rows[at] == nil {
		e.walk(path+".NAME", n.Value)
		return
	}
	if e.lines[at] == 0 {
		e.lines[at], e.values[at] = n.Key.GetToken().Position.Line, shortValue(n.Value)
	}
	e.walk(at, n.Value)
}

// shortValue is a value that fits into a sentence, or "".
func shortValue(n ast.Node) string {
	switch n := n.(type) {
	case *ast.NullNode:
		return ""
	case *ast.SequenceNode:
		if !n.IsFlowStyle || len(n.Values) == 0 {
			return ""
		}
	case *ast.MappingNode:
		if !n.IsFlowStyle {
			return ""
		}
	case *ast.MappingValueNode:
		return ""
	}
	if text := n.String(); len(text) <= 80 {
		return text
	}
	return ""
}
