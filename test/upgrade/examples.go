package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const module = "github.com/cirque-lb/lb"

// checkExamples validates the release's example configurations with the new lbd, and compiles its Go programs against this tree.
func (r release) checkExamples(ctx context.Context) error {
	changelog, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return err
	}
	return r.withSource(ctx, func(dir string) error {
		e := examples{dir: dir, changelog: string(changelog)}
		return errors.Join(e.validate(ctx), e.compile(ctx))
	})
}

type examples struct {
	dir       string // has the source of the release
	changelog string // of this tree
}

func (e examples) glob(patterns ...string) (all []string) {
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(filepath.Join(e.dir, pattern)) // the patterns are valid
		for _, path := range paths {
			all = append(all, strings.TrimPrefix(path, e.dir+"/"))
		}
	}
	return all
}

func (e examples) validate(ctx context.Context) error {
	daemon, err := filepath.Abs(*lbd)
	files := e.glob("examples/*.yaml", "examples/sites/*.yaml", "examples/compose/config/lbd.yaml")
	if len(files) == 0 {
		return errors.New("the release has no example configurations")
	}
	for _, file := range files {
		// sites/python-org.yaml needs the variable.
		out, failure := command(ctx, e.dir, "env", "CDN_TOKEN=token", daemon, "validate", "--skip-missing", "-c", file)
		err = errors.Join(err, e.unlessListed(strings.ReplaceAll(out, e.dir+"/", ""), "", failure))
	}
	fmt.Printf("  checked %d configurations\n", len(files))
	return err
}

// compile builds each module of examples. Those in the release's main module get a module of their own, as a user's copy would.
func (e examples) compile(ctx context.Context) (err error) {
	modules := []string{"examples", "examples/programs"}
	if !*short {
		modules = modules[:1]
		for _, file := range e.glob("examples/*/go.mod") {
			modules = append(modules, filepath.Dir(file))
		}
	}
	// The demo belongs to `make run`, and uses internal packages.
	if err := os.RemoveAll(filepath.Join(e.dir, "examples/demo")); err != nil {
		return err
	}
	if _, err := command(ctx, filepath.Join(e.dir, "examples"), "go", "mod", "init", "example.com/released"); err != nil {
		return err
	}
	programs := 0
	for _, name := range modules {
		dir := filepath.Join(e.dir, name)
		if err := useThisTree(ctx, dir); err != nil {
			return err
		}
		// -export compiles the packages, and saves the time to link them.
		out, failure := command(ctx, dir, "go", "list", "-mod=mod", "-export", "-f", "package {{.Name}}", "./...")
		programs += strings.Count(out, "package main\n")
		err = errors.Join(err, e.unlessListed(out, name, failure))
	}
	fmt.Printf("  compiled %d programs\n", programs)
	if programs == 0 {
		return errors.Join(err, errors.New("no program was compiled"))
	}
	return err
}

// replacedVersion is what go mod tidy writes for a replaced module. The version is part of the key in Go's build cache, so with
// this one, the tests of examples/programs and of the tutorial share the compiled packages.
const replacedVersion = "v0.0.0-00010101000000-000000000000"

// useThisTree lets a module build on this tree, with the checksums of its dependencies.
func useThisTree(ctx context.Context, dir string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	sums, err := os.ReadFile("go.sum")
	if err != nil {
		return err
	}
	own, _ := os.ReadFile(filepath.Join(dir, "go.sum")) // a new module has none
	_, err = command(ctx, dir, "go", "mod", "edit", "-require", module+"@"+replacedVersion, "-replace", module+"="+root)
	return errors.Join(err, os.WriteFile(filepath.Join(dir, "go.sum"), slices.Concat(own, sums), 0o644))
}

// errorLine matches an error of lbd or the compiler, or a note of lbd.
var errorLine = regexp.MustCompile(`(?m)^(?:lbd: )?(\S+\.(?:yaml|go):\d+):\d+: (note:)?`)

// unlessListed returns the failure of a command, unless the changelog names the place of each error, such as
// `examples/full.yaml:12`. The paths in the command's output are relative to dir.
func (e examples) unlessListed(out, dir string, failure error) error {
	places := slices.DeleteFunc(errorLine.FindAllStringSubmatch(out, -1), func(m []string) bool { return m[2] != "" })
	isUnlisted := func(m []string) bool { return !strings.Contains(e.changelog, "`"+filepath.Join(dir, m[1])+"`") }
	if len(places) == 0 || slices.ContainsFunc(places, isUnlisted) {
		return failure
	}
	return nil
}
