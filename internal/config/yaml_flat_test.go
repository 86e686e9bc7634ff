package config

import (
	"errors"
	"strings"
	"testing"
)

func TestAListOfBackendsHasShortWordsAndLittleDepth(t *testing.T) {
	long := strings.Repeat("a", maxFlatWord+1)
	for text, want := range map[string]string{
		"# " + long + "\n- 10.0.0.1:80\n- address: 10.0.0.2:80\n  weight: 2\n- { address: 10.0.0.3:80 }\n": "",
		`[{"` + long + `": 1}]`:                   CodeTooLarge,
		strings.Repeat("- a\n", maxFlatEntries+1): CodeTooLarge,
		"[[[[1]]]]":                CodeTooDeep,
		"-\n  - 1\n":               CodeTooDeep,
		"? a\n: 1\n":               CodeTooDeep,
		"a:\n b:\n  c:\n   d: 1\n": CodeTooDeep,
	} {
		var errs Errors
		got := ""
		if _, _, err := ParseBackends("list", []byte(text)); errors.As(err, &errs) {
			got = errs[0].Code
		}
		if got != want {
			t.Errorf("%.80q: got %v, want code %q", text, errs, want)
		}
	}
}
