package main

import (
	"strings"
	"testing"
)

const example = "# Speed\n\n```sh\nmake bench\n```\n\nText.\n\n| µs | lbd | nginx |\n|---|---|---|\n| old | 9 | |\n\n" +
	"## Counts\n\n| µs | lbd |\n|---|---|\n| kept | 1 |\n"

func TestATableGetsTheRowsOfItsCommandAndKeepsItsColumns(t *testing.T) {
	p := parsePage(example)
	if p.String() != example {
		t.Errorf("reading and writing gives:\n%s", p)
	}
	output := "noise\n| other |\n|---|\n| x |\n| µs | target | nginx | lbd |\n|---|---|---|---|\n| new | 1.0 | 3 | 2 |\nall targets held\n"
	for at, command := range p.commands() {
		if err := p.update(at, parsePage(output)); err != nil || command != "make bench" {
			t.Fatal(command, err)
		}
	}
	if want := strings.Replace(example, "| old | 9 | |", "| new | 2 | 3 |", 1); p.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", p, want)
	}
}

func TestAnIncompleteOutputLeavesItsTableAlone(t *testing.T) {
	for output, want := range map[string]string{
		"| µs | lbd | nginx |\n|---|---|---|\n":  `no rows below "µs"`,
		"| µs | lbd |\n|---|---|\n| new | 2 |\n": `no column "nginx"`,
	} {
		p := parsePage(example)
		if err := p.update(3, parsePage(output)); err == nil || !strings.Contains(err.Error(), want) || p.String() != example {
			t.Errorf("got %v, want an error with %q; the page:\n%s", err, want, p)
		}
	}
}
