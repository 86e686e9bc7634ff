package config

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func TestValuesAreReadAsYAMLDefinesThem(t *testing.T) {
	tabs := strings.Repeat("x\t", 18)
	for text, want := range map[string]string{
		"a: \"x\ty\"\nb: 1":                      `{a: "x\ty", b: 1}`,
		"a: \"" + tabs + "\"\n   \nb: 1":         fmt.Sprintf("{a: %q, b: 1}", tabs),
		"a:\t\"x\\\ty \t\n \tz\"\t# \"\t\nb: 1":  `{a: "x\ty z", b: 1}`,
		"a: 'x\t\"y\t'\nb: |\n  \"\t\"\n":        `{a: "x\t\"y\t", b: "\"\t\"\n"}`,
		"a: {first: 1, second: x y\n  z\n  5}\n": `{a: {first: 1, second: "x y z 5"}}`,
		"a: {b: [10.0.0.1:80 \n  ]}\n":           `{a: {b: ["10.0.0.1:80"]}}`,
		"a: ${A} \nb:\t${A}\t\nc: x\t${A}\n":     `{a: 1, b: 1, c: "x\t1"}`,
		"\ufeffa: ${A}\r\nb: \ue001\ufdd1\r\n":   "{a: 1, b: \ue001\ufdd1}",
		"a: \"\\x41\t${A}\"\nb: x\n  ${A} # c\n": `{a: "A\t1", b: "x 1"}`,
		"{a: 'x \r\n  ${A}', b: ${A}}\r\n":       `{a: "x 1", b: 1}`,
	} {
		expanded, err := Expand("", []byte(text), func(string) (string, bool) { return "1", true })
		doc, problem := open("", expanded)
		if err != nil || problem != nil || doc.refusals != nil {
			t.Errorf("%q: %v, %v, %v", text, err, problem, doc.refusals)
		} else if got := (Node{doc, doc.root}).String(); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestWhatTheParserMisreadsStillParsesAndIsRefused(t *testing.T) {
	for route, want := range map[string]string{
		"- respond:\n    body: a\tb\n":                                 "a tab stands in text without quotes (at the key body)",
		"- respond: { body: \"C:\\users\" }\n":                         "lacks its hexadecimal digits",
		"- respond:\n    body: |-\n      a \n":                         "ends with spaces",
		"- respond: {}\n  match:\n    not:\n    - # x\n    path: /a\n": `the dash before "path" has no value`,
	} {
		var c *Config
		for range 2 { // the second parse may reuse routes
			var err error
			c, err = Parse([]byte("listeners: { web: { bind: \":80\" } }\nroutes:\n"+route+"- respond: {}\n"), Options{Previous: c})
			if err != nil {
				t.Fatalf("%q: %v", route, err)
			}
			if got := Misread(c, nil); len(got) != 1 || !strings.Contains(got[0].Message, want) || got[0].Line < 3 {
				t.Errorf("%q: got %v, want %q", route, got, want)
			}
		}
	}
}

func TestAddingABackendChangesOnlyItsLine(t *testing.T) {
	for _, before := range []string{
		"# \ue000 \ue001 \ufdd0 ${A}\npools:\n  app:\n    backends:\n      - 10.0.0.1:80  \n",
		"pools:\n  app:\n    backends:\n      -\t10.0.0.1:80\t\n",
		"pools:\n  app:\n    backends:\n      - \"10.0.0.\\x31:80\"\n",
	} {
		got, err := AddBackend([]byte(before), "app", Backend{Address: "10.0.0.2:80", Weight: 1})
		if want := before + "      - \"10.0.0.2:80\"\n"; string(got) != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}

func TestAnEditOfJSONWritesJSON(t *testing.T) {
	got, err := SetBackend([]byte(`{"pools": {"app": {"backends": ["10.0.0.1:80"]}}}`), "app", Backend{Address: "10.0.0.1:80", Weight: 2})
	if want := `{"pools": {"app": {"backends": [{ "address": "10.0.0.1:80", "weight": 2 }]}}}`; string(got) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

func TestTheScannerStopsSoonAfterTheLimitOfTokens(t *testing.T) {
	if n := len(tokenize("[" + strings.Repeat("1,", 5<<20))); n <= maxTokens || n > maxTokens+maxTokens/4 {
		t.Errorf("got %d tokens", n)
	}
	if n := len(tokenize("a: '" + strings.Repeat(",", 2*maxTokens) + "'")); n != 3 {
		t.Errorf("got %d tokens for one long value", n)
	}
}

func TestALongKeyAboveManyValuesIsRejected(t *testing.T) {
	key := strings.Repeat("k", 100_000)
	for _, text := range []string{
		key + ":\n" + strings.Repeat("- 1\n", 10_000), "{" + key + ": [" + strings.Repeat("{a: 1},", 10_000) + "]}",
	} {
		if _, err := open("", []byte(text)); err == nil || err.Code != CodeTooLarge {
			t.Errorf("got %v", err)
		}
	}
}

func TestAliasesThatRepeatTooMuchTextAreRefused(t *testing.T) {
	for aliases, want := range map[int]int{60: 0, 70: 1} {
		doc, err := open("", []byte("a: &a ["+strings.Repeat("x", 1<<20)+"]\nb: &b [*a]\nc:\n"+strings.Repeat("- *b\n", aliases)))
		if err != nil || len(doc.refusals) != want {
			t.Errorf("%d aliases: got %v and %v", aliases, err, doc.refusals)
		}
	}
}

func TestAnErrorNamesANoBreakSpace(t *testing.T) {
	_, err := Parse([]byte("listeners:\n  web:\n    bind:\u00a0\":80\"\n"), Options{})
	if err == nil || !strings.Contains(err.Error(), "U+00A0") {
		t.Errorf("got %v", err)
	}
}

func TestAnErrorNamesANULByte(t *testing.T) {
	for _, text := range []string{"routes: []\n", "# ü\nroutes: []\n", "---\r\nroutes: []\r\n", `{"routes": []}`, "- 10.0.0.1:80\n"} {
		for _, order := range []unicode.Endianness{unicode.LittleEndian, unicode.BigEndian} {
			file, _ := unicode.UTF16(order, unicode.IgnoreBOM).NewEncoder().Bytes([]byte(text))
			if _, err := Parse(file, Options{}); err == nil || !strings.Contains(err.Error(), "NUL byte") {
				t.Errorf("the configuration %q: got %v", file, err)
			}
			if _, skipped, err := ParseBackends("list", file); !strings.Contains(fmt.Sprint(skipped, err), "NUL byte") {
				t.Errorf("the backends %q: got %v and %v", file, skipped, err)
			}
		}
	}
}
