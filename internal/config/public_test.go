package config

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

func TestEveryCodeHasAPublicRule(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "codes.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if l, is := n.(*ast.BasicLit); is && rules[strings.Trim(l.Value, `"`)] == "" {
			t.Errorf("code %s has no rule in public.go", l.Value)
		}
		return true
	})
}
