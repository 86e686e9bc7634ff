package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestProtectAllowAppliesItsFileAsItIs(t *testing.T) {
	c, err := Parse([]byte("protect: { allow: [192.0.2.0/24, { file: list }] }"), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	var long strings.Builder
	for i := range maxAllowed {
		fmt.Fprintf(&long, "10.0.%d.%d\n", i/256, i%256)
	}
	for _, test := range []struct {
		text, problem string
		want          int
	}{
		{"10.0.0.0/8\n10.1.0.0/16", "", 3},
		{"<html>", "line 1", 1},
		{long.String(), "to 30001 networks", maxAllowed},
	} {
		contents, err := c.ReadFiles(FileOptions{
			Known: map[string][]byte{"list": []byte("10.0.0.1")}, Read: func(string) ([]byte, error) { return []byte(test.text), nil },
		})
		got := c.Protect.Allowed(contents)
		if len(got) != test.want || got[0] != c.Protect.Allow[0].Prefix ||
			(err == nil) != (test.problem == "") || !strings.Contains(fmt.Sprint(err), test.problem) {
			t.Errorf("%.30q: got %d networks and %v, want %d and %q", test.text, len(got), err, test.want, test.problem)
		}
	}
}

func TestAMappingAmongValuesMustNameAFile(t *testing.T) {
	for _, value := range []string{"{ contains: bot }", "{ file: a, contains: true }", "{ file: '' }", "{ files: a }", "{}"} {
		_, err := Parse([]byte("routes: [{ match: { header: { a: "+value+" } }, respond: {} }]"), Options{Host: testHost})
		if !strings.Contains(fmt.Sprint(err), "does not name a file of values") {
			t.Errorf("%s: got %v", value, err)
		}
	}
}

func TestALabelTellsAnAbsentCookieFromAPresentOne(t *testing.T) {
	for want, values := range map[string]Values{"no cookie seen": nil, "cookie seen": {anyValue}} {
		r := Route{Match: Match{Conditions: Conditions{Cookie: map[string]Values{"seen": values}}}}
		if got := r.Label(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
