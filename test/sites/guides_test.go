package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// guides are the pages whose tables run. guides/README.md describes the files with their cases.
var guides = []guide{
	{"from-nginx.md", "guides/nginx.cases", nginxPeer},
	{"from-haproxy.md", "guides/haproxy.cases", haproxyPeer},
}

type guide struct {
	page, cases string
	peer        program
}

// row is a line of a table, by the titles of its columns. first is its first cell, which names it.
type row struct {
	first string
	cells map[string]string
}

func (g guide) rows(t *testing.T) (all []row) {
	page, _, _ := strings.Cut(read(t, "../../docs/guides/"+g.page), "\n## Switch over")
	var titles []string
	for line := range strings.Lines(page) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		switch {
		case line[0] != '|':
			titles = nil
		case titles == nil:
			titles = append([]string{strings.Replace(cells[0], g.peer.name, "peer", 1)}, cells[1:]...)
		case !strings.HasPrefix(line, "|---"):
			r := row{cells[0], map[string]string{}}
			for i, cell := range cells {
				r.cells[titles[i]] = strings.ReplaceAll(cell, `\|`, "|")
			}
			all = append(all, r)
		}
	}
	return all
}

// rowNamed returns the only row whose first cell is or begins with a text.
func rowNamed(t *testing.T, rows []row, name string) row {
	t.Helper()
	if i := slices.IndexFunc(rows, func(r row) bool { return r.first == name }); i >= 0 {
		return rows[i]
	}
	found := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !strings.HasPrefix(r.first, name) })
	if len(found) != 1 {
		t.Fatalf("%d rows of the guide begin with %s", len(found), name)
	}
	return found[0]
}

var (
	codeSpan = regexp.MustCompile("`([^`]+)`")
	keyPath  = regexp.MustCompile(`^([a-z][a-z0-9_.]+)(?:: (.+))?$`)
)

// A change of a directive, a key or a value in the guide needs the same change in the case that runs it.
func TestEachRowOfTheGuidesHasACaseWithItsCode(t *testing.T) {
	for _, g := range guides {
		rows := g.rows(t)
		texts, omitted := map[string]map[string]string{}, map[string]string{}
		for _, c := range readCases(t, g.cases) {
			for _, use := range c.rows {
				first := rowNamed(t, rows, use.name).first
				if texts[first] == nil {
					texts[first] = map[string]string{}
				}
				own := c.text(lbdProgram, "lbd")
				for title, text := range map[string]string{
					"peer": c.text(g.peer, "peer"), "Cirque": own, "instead": own, "write": own, "word by word": c.sections["careless"],
				} {
					texts[first][title] += text
				}
				omitted[first] += use.omits
				if c.sections["peer"] == "" {
					omitted[first] = first + rowNamed(t, rows, first).cells["Cirque"] + rowNamed(t, rows, first).cells["instead"]
				} else if use.probes == 0 {
					t.Errorf("%s: the row %s has no request", c.name, first)
				}
			}
		}
		for _, r := range rows {
			if texts[r.first] == nil {
				t.Errorf("%s has no case for the row %s", g.cases, r.first)
			}
			for title, text := range texts[r.first] {
				for _, span := range codeSpan.FindAllStringSubmatch(r.cells[title], -1) {
					if !hasCode(text, span[1], title == "peer") && !strings.Contains(omitted[r.first], span[0]) {
						t.Errorf("%s: no case of the row %s has %s", g.cases, r.first, span[0])
					}
				}
			}
		}
	}
}

// hasCode reports whether a configuration has the words of a directive, the parts of a key with its value, or else the very text.
func hasCode(text, code string, ofPeer bool) bool {
	code = strings.NewReplacer("REGEX", "", "...", "").Replace(code)
	parts := []string{code}
	if m := keyPath.FindStringSubmatch(code); ofPeer {
		parts = strings.Fields(code)
	} else if m != nil {
		parts = append(strings.Split(m[1], "."), m[2])
	}
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}
