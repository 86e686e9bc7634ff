package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// These are all packages that another module can import.
var (
	publicPackages   = []string{".", "config", "daemon", "l7", "daemon/daemontest", "l7/nethttp", "l7/setting"}
	unstablePackages = []string{"bpf", "cluster", "health", "l4"}
)

func TestEachImportablePackageSaysHowItMayChange(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-find", "-f", `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}/{{end}}`, "./...").Output()
	if err != nil {
		t.Fatal(err)
	}
	for name := range strings.FieldsSeq(string(out)) {
		dir, want := path.Clean(strings.TrimPrefix(name, module)), "the changelog lists each incompatible change"
		switch {
		case strings.Contains(name, "/internal/"):
			continue
		case slices.Contains(unstablePackages, dir):
			want = "This package is not stable"
		case !slices.Contains(publicPackages, dir):
			t.Errorf("other modules can import %s; move it below a directory internal", dir)
		}
		if !slices.ContainsFunc(parsePackage(t, dir), func(f *ast.File) bool { return strings.Contains(f.Doc.Text(), want) }) {
			t.Errorf("the comment of %s does not say %q", dir, want)
		}
	}
}

func TestNoPublicSignatureHasAnUnstableType(t *testing.T) {
	t.Parallel()
	for _, dir := range publicPackages {
		for _, file := range parsePackage(t, dir) {
			unstable := map[string]bool{}
			for _, s := range file.Imports {
				imported, isOurs := strings.CutPrefix(strings.Trim(s.Path.Value, `"`), module)
				name := path.Base(imported)
				if s.Name != nil {
					name = s.Name.Name
				}
				unstable[name] = isOurs && !slices.Contains(publicPackages, imported)
			}
			ast.FileExports(file)
			ast.Inspect(file, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.BlockStmt:
					return false
				case *ast.FuncDecl:
					return n.Recv == nil || ast.IsExported(strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*"))
				case *ast.SelectorExpr:
					if unstable[types.ExprString(n.X)] {
						t.Errorf("package %s exports %s", dir, types.ExprString(n))
					}
				}
				return true
			})
		}
	}
}

func parsePackage(t *testing.T, dir string) (files []*ast.File) {
	names, _ := filepath.Glob(dir + "/*.go")
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return files
}
