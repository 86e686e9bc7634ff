package config

import (
	"fmt"
	"testing"
)

func TestListenersThatOmitFragmentsMayShareAnAddressWithOneThatDropsThem(t *testing.T) {
	for keys, isValid := range map[[3]string]bool{
		{"fragments: drop", "", ""}:                  true,
		{"", "fragments: drop", ""}:                  true,
		{"", "fragments: follow", ""}:                true,
		{"", "fragments: drop", "fragments: follow"}: false,
		{"fragments: drop", "", "fragments: hash"}:   false,
	} {
		_, err := Parse(fmt.Appendf(nil, `
listeners:
  a: { bind: "192.0.2.10:80", %s }
  b: { bind: "192.0.2.10:81", %s }
  c: { bind: "192.0.2.10:82", %s }
routes: [{ pool: p }]
pools: { p: { backends: ["10.0.0.1:80"] } }
`, keys[0], keys[1], keys[2]), Options{})
		if (err == nil) != isValid {
			t.Errorf("%q: %v", keys, err)
		}
	}
}
