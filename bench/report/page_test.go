package main

import (
	"errors"
	"os"
	"slices"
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

func TestALoopOverProxiesFillsOneTable(t *testing.T) {
	const headings = "| µs | lbd | nginx |\n|---|---|---|\n"
	p := parsePage(example)
	err := p.update(3, parsePage(headings+"| a | 1 | 2 |\nnoise\n"+headings+"| b | 3 | 4 |\n"))
	if want := strings.Replace(example, "| old | 9 | |", "| a | 1 | 2 |\n| b | 3 | 4 |", 1); err != nil || p.String() != want {
		t.Errorf("got %v and:\n%s\nwant:\n%s", err, p, want)
	}
}

func TestARunThatFailsHalfwayReplacesNoTable(t *testing.T) {
	const first = "| µs | lbd | nginx |\n|---|---|---|\n| a | 1 | 2 |\n"
	whole := strings.Replace(example, "| old | 9 | |", "| a | 9 | |\n| b | 9 | |", 1)
	for _, c := range []struct {
		result
		isRefused bool
	}{
		{result{output: first, exit: errors.New("exit status 1")}, true},
		{result{output: first + "| b | 3 | 4 |\n", exit: errors.New("exit status 1")}, false},
		{result{output: first}, false},
	} {
		if _, err := parsePage(whole).record("make bench", c.result); (err != nil) != c.isRefused {
			t.Errorf("%+v: got %v", c.result, err)
		}
	}
}

func TestAHeadingSelectsOneOfSeveralQuantities(t *testing.T) {
	p := parsePage(example)
	err := p.update(3, parsePage("| MiB; µs | lbd | nginx |\n|---|---|---|\n| a | 1; 2 | 3; 4 |\n| b | 5; 6 | |\n"))
	if want := strings.Replace(example, "| old | 9 | |", "| a | 2 | 4 |\n| b | 6 | |", 1); err != nil || p.String() != want {
		t.Errorf("got %v and:\n%s\nwant:\n%s", err, p, want)
	}
}

// The report runs only the commands of the main page.
func TestTheDetailsComeFromCommandsOfTheMainPage(t *testing.T) {
	main, err := readPage("../../" + pageFile)
	details, unread := readPage("../../" + detailsFile)
	if err != nil || unread != nil {
		t.Fatal(err, unread)
	}
	for _, command := range details.commands() {
		if !slices.ContainsFunc(main, func(b block) bool { return b.line == command }) {
			t.Errorf("%s lacks the command %s", pageFile, command)
		}
	}
}

// A table without a command would keep the figures of an older build.
func TestEachTableOfFiguresHasACommand(t *testing.T) {
	text, err := os.ReadFile("../../" + pageFile)
	if err != nil {
		t.Fatal(err)
	}
	_, sections, _ := strings.Cut(string(text), "\n## Wins and losses\n")
	for _, section := range strings.Split(sections, "\n#")[1:] {
		p, first := parsePage(section), len(section)
		for at := range p.commands() {
			first = min(first, at)
		}
		if table := slices.IndexFunc(p, func(b block) bool { return b.table != nil }); table < first {
			t.Errorf("#%s needs a command and then a table", p[0].line)
		}
	}
}

func TestAnIncompleteOutputLeavesItsTableAlone(t *testing.T) {
	for output, want := range map[string]string{
		"| µs | lbd | nginx |\n|---|---|---|\n":              `no rows below "µs"`,
		"| µs | lbd |\n|---|---|\n| new | 2 |\n":             `no column "nginx"`,
		"| µs | lbd | nginx |\n|---|---|---|\n| new | 2 |\n": `no cell for "nginx"`,
	} {
		p := parsePage(example)
		if err := p.update(3, parsePage(output)); err == nil || !strings.Contains(err.Error(), want) || p.String() != example {
			t.Errorf("got %v, want an error with %q; the page:\n%s", err, want, p)
		}
	}
}

func TestThePageKeepsItsMachineWhileSomeTablesComeFromThere(t *testing.T) {
	p := parsePage("**Machine:** old.\n```sh\none\n```\n```sh\ntwo\n```\n")
	for _, c := range []struct{ this, only, ofPage, ofNotes string }{
		{"new.", "", "new.", ""},
		{"new.", "one", "old.", "new."},
		{"old.", "one", "old.", ""},
	} {
		ofPage, ofNotes := p.machines(c.this, func(command string) bool { return strings.Contains(command, c.only) })
		if ofPage != c.ofPage || ofNotes != c.ofNotes {
			t.Errorf("%+v: the page names %q, and the notes %q", c, ofPage, ofNotes)
		}
	}
}
