package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

var licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)([-_.].*)?$`)

// licenses stages the licence texts of the linked modules, which require that copies of the programs
// include them. Go has the same text as its modules under golang.org/x.
func (r release) licenses() error {
	list, err := r.goCommand(runtime.GOARCH, "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}\n{{end}}{{end}}",
		"./cmd/lbd", "./cmd/lbctl", "./cmd/lbd-signer", "./cmd/lbd-store").Output()
	if err != nil {
		return fmt.Errorf("list the modules: %w", err)
	}
	var all []byte
	for _, line := range slices.Compact(slices.Sorted(strings.Lines(string(list)))) {
		module, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		texts, err := licensesIn(dir)
		if err != nil {
			return fmt.Errorf("licence of %s: %w", module, err)
		}
		all = fmt.Appendf(all, "==== %s\n\n%s", module, texts)
	}
	return write(filepath.Join(stage, "docs", "third-party-licenses.txt"), all)
}

func licensesIn(dir string) (texts []byte, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		if entry.IsDir() || !licenseFile.MatchString(entry.Name()) {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		texts = fmt.Appendf(texts, "%s\n", text)
	}
	if texts == nil {
		return nil, fmt.Errorf("%s has no file LICENSE, COPYING or NOTICE", dir)
	}
	return texts, nil
}
