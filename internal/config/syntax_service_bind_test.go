package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestRangesOfPortsMustNotOverlap(t *testing.T) {
	for _, k := range []struct{ first, second, want string }{
		{"192.0.2.10:100-200", "192.0.2.10:201-300", ""},
		{"192.0.2.10:100-200", "192.0.2.11:100-200", ""},
		{"192.0.2.10:100-200", "192.0.2.10:0", ""},
		{"[2001:db8::1]:1-65535", "192.0.2.10:99", ""},
		{"192.0.2.10:100-200", "192.0.2.10:200-300", "overlaps 192.0.2.10:100-200"},
		{"192.0.2.10:100-200", "192.0.2.10:99-300", "overlaps 192.0.2.10:100-200"},
		{"192.0.2.10:100-200", "192.0.2.10:200", `service "b" binds port 200`},
		{"192.0.2.10:1-99", "192.0.2.10:200", `listener "web" binds port 80`},
		{"192.0.2.10:0", "192.0.2.10:0", "binds already"},
		{"192.0.2.10:200-100", "192.0.2.10:1", "the lower one first"},
		{"192.0.2.10:0-10", "192.0.2.10:100", "from 1 to 65535"},
		{"192.0.2.10:100-65536", "192.0.2.10:1", "from 1 to 65535"},
	} {
		c, err := Parse(fmt.Appendf(nil, `
fastpath: { interfaces: [eth0] }
listeners: { web: { bind: "192.0.2.10:80", protocol: tcp, pool: p } }
services:
  a: { bind: %q, pool: p }
  b: { bind: %q, pool: p }
  udp: { bind: "192.0.2.10:1-1000", protocol: udp, pool: p }
pools: { p: { backends: ["10.0.0.1:21"] } }
`, k.first, k.second), Options{Host: testHost})
		switch {
		case (err == nil) != (k.want == "") || !strings.Contains(fmt.Sprint(err), k.want):
			t.Errorf("%+v: %v", k, err)
		case err == nil && (c.Services[0].Bind.String() != k.first || c.Services[1].Bind.String() != k.second):
			t.Errorf("%+v is written as %s and %s", k, c.Services[0].Bind, c.Services[1].Bind)
		}
	}
}
