package main

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

var (
	//go:embed testdata/runtime.go
	runtimeFile string
	//go:embed testdata/worker.go
	workerFile string
)

// A patch inserts code at the start of the functions whose declarations match.
type patch struct {
	file      string // below GOROOT/src, or below the source of lbd if it begins with "./"
	functions string
	code      string
}

func note(address string, kind byte) string {
	return fmt.Sprintf("runtime.CoresNote(unsafe.Pointer(%s), %q)", address, kind)
}

var patches = []patch{
	{"sync/atomic/type.go", `\(x \*\S+\) Load`, note("x", read)},
	{"sync/atomic/type.go", `\(x \*\S+\) (Store|Swap|CompareAndSwap|Add|And|Or)`, note("x", write)},
	{"internal/sync/mutex.go", `\(m \*Mutex\) (Lock|TryLock)`, note("m", lock)},
	{"internal/sync/mutex.go", `\(m \*Mutex\) lockSlow`, note("m", wait)},
	{"runtime/chan.go", `chansend`, "if !block && c != nil && full(c) {" + note("c", read) + "} else {" + note("c", lock) + "}"},
	{"runtime/chan.go", `chanrecv`, "if !block && c != nil && empty(c) {" + note("c", read) + "} else {" + note("c", lock) + "}"},
	{"runtime/proc.go", `goready`, note("gp", wake)},
	{"./internal/l7/loop/loop.go", `\(l \*Loop\) signal`, note("l", wake)},
	{"./internal/l7/engine/exchange.go", `\(x \*Exchange\) Begin`, "if runtime.CoresPlant { planted.Add(1) }"},
}

// build builds an lbd in dir whose workers record their atomic operations, locks and wake-ups. It changes no file of
// the source or of Go.
func build(source, dir string) (string, error) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	texts, err := patched(filepath.Join(strings.TrimSpace(string(root)), "src"), source)
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
		err = errors.Join(err, os.WriteFile(replace[path], []byte(text), 0o644))
	}
	overlay, lbd := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "lbd")
	list, _ := json.Marshal(map[string]any{"Replace": replace})
	if err := errors.Join(err, os.WriteFile(overlay, list, 0o644)); err != nil {
		return "", err
	}
	out, err := exec.Command("go", "-C", source, "build", "-tags", "no_fs_access", "-overlay", overlay,
		"-ldflags", "-X main.coresDir="+filepath.Join(dir, "records"), "-o", lbd, "./cmd/lbd").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build the recording lbd: %w\n%s", err, out)
	}
	return lbd, os.Setenv("GOCOVERDIR", filepath.Join(dir, "records")) // the only directory in which a worker may write
}

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// patched returns the files of the overlay by path. All lines keep their numbers.
func patched(goSource, source string) (map[string]string, error) {
	texts := map[string]string{
		filepath.Join(goSource, "runtime/cores.go"):          runtimeFile,
		filepath.Join(source, "cmd/lbd/cores.go"):            workerFile,
		filepath.Join(source, "internal/l7/engine/cores.go"): "package engine\nimport \"sync/atomic\"\nvar planted atomic.Int64\n",
	}
	for _, p := range patches {
		path := filepath.Join(goSource, p.file)
		if strings.HasPrefix(p.file, "./") {
			path = filepath.Join(source, p.file)
		}
		if texts[path] == "" {
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			texts[path] = string(text)
		}
		text, code := texts[path], p.code
		declaration := regexp.MustCompile(`(?m)^func ` + p.functions + `\([^{\n]*\{`)
		if !declaration.MatchString(text) {
			return nil, fmt.Errorf("%s has no function %s; update bench/cores/build.go", path, p.functions)
		}
		if strings.HasPrefix(p.file, "runtime/") {
			code = strings.ReplaceAll(code, "runtime.", "")
		}
		for _, name := range []string{"runtime", "unsafe"} {
			if strings.Contains(code, name+".") && !strings.Contains(text, `"`+name+`"`) {
				text = packageClause.ReplaceAllString(text, `$0; import "`+name+`"`)
			}
		}
		texts[path] = declaration.ReplaceAllString(text, "$0 "+code+";")
	}
	return texts, nil
}
