package repo

import (
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/cirque-lb/lb/"

// forbiddenImports are the borders that the compiler does not enforce. Each path stands for the packages below it too.
var forbiddenImports = []struct {
	importers, imported []string
	reason              string
}{
	{
		[]string{"internal/l7/engine"},
		[]string{"internal/l7/cache", "internal/l7/cachestore", "internal/l7/clusterlimit", "internal/l7/peers", "internal/l7/server"},
		"features call the engine as a Stage, so that the life of a request can be read without them",
	}, {
		[]string{"daemon/internal/worker"}, []string{"daemon/internal/supervisor", "daemon/internal/listen"},
		"a worker has no privileges, and gets its sockets and files by the messages of package control",
	}, {
		[]string{"internal/l7/h1", "internal/l7/h2", "internal/l7/h3"}, []string{"internal/l7/loop"},
		"codecs do no I/O, so that fuzzers and health checks can drive them",
	}, {
		[]string{"internal/l7"}, []string{"net/http"},
		"it would bring a goroutine per connection, and its own rules for framing and timeouts",
	}, {
		[]string{"l7", "internal/l7"}, []string{"l4"}, "the proxy must work without root and without eBPF",
	}, {
		[]string{"l4"}, []string{"l7", "internal/l7"}, "the fast path also runs on hosts without a proxy",
	}, {
		[]string{"cmd/lbctl"}, []string{"internal/admin/scrape"}, "initialising Prometheus would be a quarter of a short command's time",
	}, {
		[]string{"cluster", "cmd", "daemon", "health", "internal/admin", "internal/l7", "l4", "l7"},
		[]string{"github.com/google/renameio"}, "its defaults can expose secrets; use internal/atomicfile",
	},
}

func TestNoPackageHasAForbiddenImport(t *testing.T) {
	for _, rule := range forbiddenImports {
		for _, dir := range rule.importers {
			for file, imports := range importsBelow(t, dir) {
				for _, path := range imports {
					if slices.ContainsFunc(rule.imported, func(p string) bool { return strings.HasPrefix(path+"/", p+"/") }) {
						t.Errorf("%s must not import %s: %s", file, path, rule.reason)
					}
				}
			}
		}
		for _, dir := range rule.imported {
			if isOwn := dir != "net/http" && !strings.Contains(dir, "."); isOwn && len(importsBelow(t, dir)) == 0 {
				t.Errorf("%s has no code, so its rule forbids nothing", dir)
			}
		}
	}
}

// importsBelow maps the Go files below dir, without tests, to their imports. Those of this module lack its path.
func importsBelow(t *testing.T, dir string) map[string][]string {
	t.Helper()
	found := map[string][]string{}
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		for _, s := range file.Imports {
			name, _ := strconv.Unquote(s.Path.Value)
			found[path] = append(found[path], strings.TrimPrefix(name, module))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}
