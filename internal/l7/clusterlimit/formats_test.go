package clusterlimit

import (
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	var b rateBatch
	b.add(limitRecord{1, 2, 3}, nil)
	golden.Check(t,
		golden.Stable("nodes.json", map[string]any{"methods": []string{MethodCount, methodLease}, "record": b.raw, "answer": waitSize}),
	)
}
