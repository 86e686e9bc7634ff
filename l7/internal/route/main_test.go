package route

import (
	"flag"
	"testing"
)

// The property tests demand that their cases reach each outcome, which a few cases can miss. One takes 30 µs.
func TestMain(m *testing.M) {
	flag.Set("rapid.checks", "1000")
	m.Run()
}
