package balance

import (
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	all, c := map[string][]string{}, candidates(1, 2, 3, 1)
	for _, name := range []string{"maglev", "ring_hash"} {
		all[name] = owners(build(t, name, c), c, 50)
	}
	golden.Check(t,
		golden.Stable("owners.json", all),
	)
}
