package l4

import (
	"flag"
	"os"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// TestMain limits the tests that run at once, whatever -parallel says: each further one needs more
// copies of the programs, and each copy takes the verifier half a second.
func TestMain(m *testing.M) {
	if !testenv.Longest() {
		flag.Set("rapid.checks", "8") // a case plans tables of 65537 rows many times
	}
	flag.Parse()
	flag.Set("test.parallel", testenv.Amount("4", "3"))
	os.Exit(m.Run())
}
