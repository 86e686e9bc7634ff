package config

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeVariables(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "variables")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestValuesInAFileOfVariablesAreLiteral(t *testing.T) {
	file := writeVariables(t, "\ufeff# comment\n\nA=first\n  A=a=b # c \r\nB=\"$A ${A}\\n\"\nEMPTY=")
	want := Variables{"A": "a=b # c ", "B": `"$A ${A}\n"`, "EMPTY": ""}
	for _, text := range []string{
		"node: { name: ${A}, variables_file: FILE }\nunknown: key",
		"log: { access: &file FILE }\nnode:\n  variables_file: *file\n",
		`{"node": {"variables_file": "FILE"}}`,
	} {
		got, err := VariablesOf("elsewhere/lbd.yaml", []byte(strings.Replace(text, "FILE", file, 1)), false)
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: got %q, %v", text, got, err)
		}
	}
}

func TestAFileOfVariablesOverridesTheEnvironment(t *testing.T) {
	for name, want := range map[string]string{"A": "file", "B": "", "C": "environment"} {
		t.Setenv(name, "environment")
		if got, _ := (Variables{"A": "file", "B": ""}).Lookup(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestABadFileOfVariablesIsRejectedWithoutQuotingIt(t *testing.T) {
	for name, want := range map[string]string{
		writeVariables(t, "A=1\nexport B=hunter2\n"):               "variables:2:1: ",
		writeVariables(t, "A\x00=\x001\x00"):                       "NUL byte",
		writeVariables(t, strings.Repeat("#", maxVariablesFile+1)): "more than",
		"variables":    "absolute path",
		"/etc/${NAME}": "without variables",
		"/dev/zero":    "not a regular file",
		"/nonexistent": "lbd.yaml:1:25: ",
	} {
		text := []byte("node: { variables_file: " + name + " }")
		if _, err := VariablesOf("lbd.yaml", text, false); err == nil ||
			!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
		if _, err := VariablesOf("lbd.yaml", text, true); (err == nil) != (name == "/nonexistent") {
			t.Errorf("%s, which may be missing: %v", name, err)
		}
	}
}

func TestLogsNameAMissingVariable(t *testing.T) {
	_, err := Parse([]byte(`node: { name: "hunter2${NAME}" }`), Options{Lookup: Variables{"NAME": ""}.Lookup})
	if es, _ := errors.AsType[Errors](err); !LacksVariable(err) || es.Public() != "1:15: LB1023 variable NAME has no value" {
		t.Errorf("a log gets %q", es.Public())
	}
}
