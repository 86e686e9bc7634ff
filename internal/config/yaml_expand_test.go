package config

import (
	"strings"
	"testing"
)

func TestVariablesReplaceTextInValues(t *testing.T) {
	values := map[string]string{"PORT": "8080", "HOST": "10.0.0.1", "EMPTY": "", "ODD": "a: \"b\" # {c}\nd", "TRUE": "true"}
	lookup := func(name string) (string, bool) { v, ok := values[name]; return v, ok }
	for _, c := range []struct{ text, want string }{
		{"a: 1\r\nb: $HOME\n", "a: 1\r\nb: $HOME\n"},
		{"a: ${PORT} # ${NOT_SET}\nb: x\n", "a: 8080 # ${NOT_SET}\nb: x\n"},
		{`a: ["${HOST}:${PORT}", '${PORT}', ${TRUE}, ${HOST}:1, é${PORT}, ${PORT}]`,
			`a: ["10.0.0.1:8080", "8080", true, "10.0.0.1:1", "é8080", 8080]`},
		{"a: {b: ${ODD}, c: '${ODD}', d: ${EMPTY:-}}", `a: {b: "a: \"b\" # {c}\nd", c: "a: \"b\" # {c}\nd", d: ""}`},
		{`a: "$${PORT} \" ${PORT}"`, `a: "${PORT} \" 8080"`},
		{"a: |\n  ${PORT}\nb: ${PORT}", "a: |\n  ${PORT}\nb: 8080"},
		{`a: [${GONE:-app:80}, "${GONE:-app}:${PORT:-1}", ${EMPTY:-2}, ${GONE:-}]`, `a: ["app:80", "app:8080", 2, ""]`},
		{"a: {b: ${GONE:-[::1]:80}, c: ${GONE:-x, y: #z}} # ${GONE:-[]}", `a: {b: "[::1]:80", c: "x, y: #z"} # ${GONE:-[]}`},
		{"${PORT}: 1", "8080: 1"},
	} {
		if got, err := Expand("f.yaml", []byte(c.text), lookup); err != nil || string(got) != c.want {
			t.Errorf("%s\ngives %s, %v\nwant  %s", c.text, got, err, c.want)
		}
	}
	for _, c := range []struct{ text, want string }{
		{"a: 1\nb: [x, \"${GONE}\"]", `f.yaml:2:8: LB1023 variable GONE is not set
   2 | b: [x, "${GONE}"]
     |        ^^^^^^^^^ set it in node.variables_file or the environment, give it a default as in ${GONE:-TEXT}, or write $${GONE} for this text`},
		{"a: ${EMPTY}", "variable EMPTY is empty"},
		{"a: ${host}", "write {host}; without this setting, the host stays as it is"},
		{"a: ${1}", "f.yaml:1:4: LB1023 ${1} is not a variable such as ${NAME}\n   1 | a: ${1}\n     |    ^^^^ write $${1} for a group of the regex"},
		{"a: ${GONE-x}", "write ${NAME:-TEXT}"},
		{"a: ${GONE:-${PORT}}", "is not a variable"},
		{"a: ${GONE", "${GONE is not a variable"},
	} {
		if got, err := Expand("f.yaml", []byte(c.text), lookup); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s\ngives %s, %v\nwant  %s", c.text, got, err, c.want)
		}
	}
}

func TestMessagesShowVariablesInPlaceOfTheirValues(t *testing.T) {
	for _, secret := range []string{"Hunter2", `a "Hunter2" <b>`, "(Hunter2", "Hunter2:x/é"} {
		lookup := func(string) (string, bool) { return secret, true }
		for route, want := range map[string]string{
			"{ match: { header: { a: ${A} }, pat: /b }, respond: {} }":        "2:37: LB1006 unknown key",
			"{ match: { header: { a: '~[${A}' } }, respond: {} }":             "2:29: ",
			"{ match: { method: ${A}, host: '${A} ' }, respond: {} }":         "2:36: ",
			"{ timeout: { idle: ${A} }, pool: ${A} }":                         "this is not a duration",
			"respond: {}\n  - { match: { query: { a: ${A} } }, respond: {} }": "note",
		} {
			c, err := Parse([]byte("routes:\n  - "+route+"\nlisteners: { web: { bind: ':1' } }"), Options{Lookup: lookup, Notes: new(Errors)})
			if err == nil {
				err = c.Conceal(c.Notes())
			}
			if got := err.Error(); strings.Contains(strings.ToLower(got), "hunter") || !strings.Contains(got, "${A}") || !strings.Contains(got, want) {
				t.Errorf("got %s\nwant %q and no value", got, want)
			}
		}
	}
}

func TestEditsKeepTheVariablesOfAText(t *testing.T) {
	got, err := AddBackend(Objects([]byte("log: { level: ${L} }\npools: { app: { backends: [${APP:-a:80}] } }\n")), "app",
		Backend{Address: "10.0.0.1:80", Weight: 1})
	if want := `pools: { app: { backends: [${APP:-a:80}, "10.0.0.1:80"] } }` + "\n"; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

func TestAValueThatWasWrittenForAShellGetsANote(t *testing.T) {
	const text = "listeners: { web: { bind: \":80\" } }\nroutes: [{ respond: { body: \"${A}\" } }]\n"
	for value, want := range map[string]string{
		`"secret"`: "quotes", "secret ": "a space at", "secret # old": "a # after", `"a" secret#`: "",
	} {
		var notes Errors
		c, err := Parse([]byte(text), Options{Notes: &notes, Lookup: func(string) (string, bool) { return value, true }})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, note := range c.Conceal(notes) {
			got += note.Error()
		}
		if !strings.Contains(got, want) || (got == "") != (want == "") || strings.Contains(got, "secret") {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}
