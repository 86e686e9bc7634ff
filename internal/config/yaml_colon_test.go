package config

import (
	"slices"
	"testing"
)

func TestAColonEndsAKeyBeforeWhiteSpaceOnly(t *testing.T) {
	for text, want := range map[string][]string{
		"{ a: { x: [127.0.0.1:80, 10.0.0.2:81] } }": {"127.0.0.1:80", "10.0.0.2:81"},
		"{ a: { x: [:80,:81, fd00::1, a:b:c] } }":   {":80", ":81", "fd00::1", "a:b:c"},
		"{ a: { x: [ é:80 , unix:/run/a.sock ] } }": {"é:80", "unix:/run/a.sock"},
		"{ a: { x: [\"b\", 'c:d'] } }":              {"b", "c:d"},
		"a:\n  x: [127.0.0.1:80, b]\n":              {"127.0.0.1:80", "b"},
	} {
		var got struct {
			A struct {
				X []string `yaml:"x"`
			} `yaml:"a"`
		}
		n, err := ParseNode("", []byte(text))
		if err == nil {
			err = n.Decode(&got)
		}
		if err != nil || !slices.Equal(got.A.X, want) {
			t.Errorf("%s: got %q, %v; want %q", text, got.A.X, err, want)
		}
	}
	for _, text := range []string{`{ a: { x: [b: c] } }`, `{ a: { x: [{ b: c }, "b": c, "b":c] } }`, `{ a: { x: [b: { c: 1 }] } }`} {
		var got struct {
			A struct {
				X []map[string]Node `yaml:"x"`
			} `yaml:"a"`
		}
		n, err := ParseNode("", []byte(text))
		if err == nil {
			err = n.Decode(&got)
		}
		if err != nil || len(got.A.X) == 0 {
			t.Errorf("%s: got %v, %v; want mappings", text, got.A.X, err)
			continue
		}
		for _, m := range got.A.X {
			if _, ok := m["b"]; !ok {
				t.Errorf("%s: got the keys %v, want b", text, keys(m))
			}
		}
	}
}
