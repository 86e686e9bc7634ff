package main

import (
	"strconv"
	"strings"
	"testing"
)

func TestYAMLOutputQuotesTextThatWouldMeanSomethingElse(t *testing.T) {
	for _, text := range []string{"? x", "=", "<<", ".inf", "-.INF", "a\tb"} {
		var out strings.Builder
		err := writeYAML(&out, map[string][]string{"a": {text, "plain"}})
		if want := "a:\n- " + strconv.Quote(text) + "\n- plain\n"; err != nil || out.String() != want {
			t.Errorf("got %q, %v, want %q", out.String(), err, want)
		}
	}
}
