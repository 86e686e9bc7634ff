package main

import (
	"errors"
	"testing"
)

func TestAnExampleMayBreakOnlyWhereTheChangelogSaysSo(t *testing.T) {
	e := examples{changelog: "as in `examples/full.yaml:12` and `examples/quota/main.go:7`"}
	for _, c := range []struct {
		out, dir string
		passes   bool
	}{
		{"examples/full.yaml:12:3: LB1006 unknown key\n", "", true},
		{"examples/full.yaml:12:3: LB1006 unknown key\nexamples/full.yaml:1:3: LB1006 unknown key\n", "", false},
		{"# example.com/released/quota\nquota/main.go:7:2: undefined: l7.Filter\n", "examples", true},
		{"examples/full.yaml:12:3: note: unused\npanic\n", "", false},
		{"go: no network\n", "", false},
	} {
		if err := e.unlessListed(c.out, c.dir, errors.New("failed")); (err == nil) != c.passes {
			t.Errorf("%q: got %v, want passes = %v", c.out, err, c.passes)
		}
	}
}
