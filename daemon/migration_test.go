package daemon_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// In the column "Cirque" of a guide from another program, code is a command, a placeholder, or a key with an optional value.
func TestTheGuidesFromOtherProgramsNameKeysOfTheSchema(t *testing.T) {
	keys := map[string]*row{}
	short := strings.NewReplacer("routes[].filters[]", "filters", ".NAME", "", "[]", "")
	for _, w := range newReference(t).rows {
		keys[short.Replace(w.path)] = w
	}
	noKey := regexp.MustCompile(`^(lbd |lbctl |\{)`)
	for _, page := range []string{"from-haproxy.md", "from-nginx.md", "from-keepalived.md"} {
		text, err := os.ReadFile("../docs/guides/" + page)
		if err != nil {
			t.Fatal(err)
		}
		named := slices.DeleteFunc(codeInLastColumn(string(text), "Cirque"), noKey.MatchString)
		if len(named) < 30 {
			t.Errorf("%s names only %d keys", page, len(named))
		}
		for _, code := range named {
			key, value, hasValue := strings.Cut(code, ": ")
			if w := keys[key]; w == nil {
				t.Errorf("%s: there is no key %s", page, key)
			} else if hasValue && w.choices && !slices.Contains(strings.Fields(strings.ReplaceAll(w.kind, ",", "")), value) {
				t.Errorf("%s: %s cannot be %s; it is %s", page, key, value, w.kind)
			}
		}
	}
}

// codeInLastColumn returns the code spans of the tables whose last column has a title.
func codeInLastColumn(page, title string) (all []string) {
	span, inside := regexp.MustCompile("`([^`]+)`"), false
	for line := range strings.Lines(page) {
		cells := strings.Split(line, "|")
		if !strings.HasPrefix(line, "|") {
			inside = false
			continue
		}
		last := strings.TrimSpace(cells[len(cells)-2])
		inside = inside || last == title
		if inside {
			for _, m := range span.FindAllStringSubmatch(last, -1) {
				all = append(all, m[1])
			}
		}
	}
	return all
}
