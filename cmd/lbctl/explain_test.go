package main

import "testing"

func TestFieldsAreReadAsLbctlAndCurlWriteThem(t *testing.T) {
	for text, want := range map[string][2]string{
		"x-canary=1":        {"x-canary", "1"},
		"X-Canary: 1":       {"X-Canary", "1"},
		"cookie: a=b; c=d":  {"cookie", "a=b; c=d"},
		"host=[::1]:80":     {"host", "[::1]:80"},
		"authorization=a==": {"authorization", "a=="},
		"empty=":            {"empty", ""},
	} {
		if name, value, ok := cutField(text); !ok || name != want[0] || value != want[1] {
			t.Errorf("%q: got %q, %q, %v", text, name, value, ok)
		}
	}
	for _, text := range []string{"", "x", "=1", ": 1"} {
		if _, _, ok := cutField(text); ok {
			t.Errorf("%q is no field", text)
		}
	}
}

func TestARepeatedHeaderIsRejectedInsteadOfReplaced(t *testing.T) {
	if header, err := parseHeaders([]string{"x-role=guest", "x-role: admin"}); err == nil {
		t.Errorf("no error, and the headers %v", header)
	}
}
