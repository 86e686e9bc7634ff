package config

import (
	"strings"
	"testing"
)

func TestCheckSecretsAreMaskedInEveryStyle(t *testing.T) {
	t.Parallel()
	const head = "listeners: { web: { bind: ':80' } }\nroutes:\n  - pool: a\npools:\n  a: { backends: ['192.0.2.1:1'] }\n"
	const pool = "  b:\n    backends: ['192.0.2.1:1']\n    check:"
	const tail = "\n  z: { backends: ['192.0.2.1:1'] }\n"
	for _, check := range []string{
		" { mysql: { user: ü, password: 5ec2e7 } }",
		" { mysql: { password: 5ec2e7   , user: u } }",
		" { mysql: { user: u, password:\t5ec2e7 } }",
		` { postgres: { user: "u\u00fc\n", password: "a\" 5ec2e7" } }`,
		" { redis: { user: 'it''s', password: 'it''s 5ec2e7' } } # a comment",
		" { http: /, headers: { a: Bearer 5ec2e7, b: 5ec2e7:x, c: &s 5ec2e7, d: *s } }",
		` { tcp: true, steps: [{ send: "AUTH 5ec2e7\r\n" }, { send_hex: 5ec2e7, receive: OK }] }`,
		" { redis: { password: \"a\\\n        5ec2e7\", role: primary } }",
		" &c { redis: { password: 5ec2e7 } }\n  c: { backends: ['192.0.2.1:1'], check: *c }",
		"\n      redis:\n        password: 5ec2e7    # a comment",
		"\n      redis:\n        password: 5ec2e7   ",
		"\n      redis:\n        password:\n          5ec2e7\n          5ec2e7\n        role: any",
		"\n      send: |\n        AUTH 5ec2e7\n\n        # 5ec2e7\n      tcp: true",
		"\n      tcp: true\n      send: >-\n        AUTH\n        5ec2e7",
	} {
		main := head + pool + check + tail
		for _, text := range []string{main, strings.ReplaceAll(main, "\n", "\r\n"), head + partPrefix +
			"\"b.yaml\"\npools:\n" + pool + check + tail} {
			if _, err := Parse([]byte(text), Options{}); err != nil {
				t.Fatalf("%v\n%s", err, text)
			}
			masked, err := MaskCheckSecrets("lbd.yaml", []byte(text))
			if err == nil {
				_, err = Parse(masked, Options{})
			}
			if got := string(masked); err != nil || strings.Contains(got, "5ec2e7") ||
				strings.Count(got, "\n") != strings.Count(text, "\n") {
				t.Errorf("%q: %v\n%q", check, err, got)
				break
			}
		}
	}
}

func TestAValueThatACheckSharesWithARouteIsNotMasked(t *testing.T) {
	t.Parallel()
	const text = "pools:\n  a: { check: { http: /, headers: { site: &name a } } }\nroutes:\n  - pool: *name\n"
	if got, err := MaskCheckSecrets("lbd.yaml", []byte(text)); err != nil || string(got) != text {
		t.Errorf("%v\n%s", err, got)
	}
}
