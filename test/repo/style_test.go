package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// changesState reports whether the first statement in the head of an if or switch does more than declare variables, or
// assign an error together with local variables.
func changesState(init ast.Stmt) bool {
	assign, ok := init.(*ast.AssignStmt)
	if !ok {
		return init != nil
	}
	if assign.Tok == token.DEFINE {
		return false
	}
	last, _ := assign.Lhs[len(assign.Lhs)-1].(*ast.Ident)
	return last == nil || last.Name != "err" || slices.ContainsFunc(assign.Lhs, func(e ast.Expr) bool {
		_, isVariable := e.(*ast.Ident)
		return !isVariable
	})
}

func TestAChangeOfStateHasItsOwnLine(t *testing.T) {
	files := token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && slices.Contains([]string{"testdata", "bin", "dist", ".git"}, entry.Name()) && entry.IsDir() {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		file, err := parser.ParseFile(files, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(file) {
			return err
		}
		for node := range ast.Preorder(file) {
			var init ast.Stmt
			switch s := node.(type) {
			case *ast.IfStmt:
				init = s.Init
			case *ast.SwitchStmt:
				init = s.Init
			}
			if changesState(init) {
				t.Errorf("%s: move this statement to a line of its own; see docs/STYLE.md", files.Position(init.Pos()))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
