package route

import (
	"flag"
	"testing"
)

// The property tests demand that their cases reach each outcome, which a few cases can miss.
func TestMain(m *testing.M) {
	flag.Set("rapid.checks", "200")
	m.Run()
}
