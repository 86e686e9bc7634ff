package quota

import (
	"math/rand/v2"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestRecentVisitsReplaceOldOnes(t *testing.T) {
	table := golden.Must(Private())
	defer table.Close()
	const now = 1 << 31
	random := rand.New(rand.NewPCG(1, 2))
	for range 2 * visitCount {
		table.NoteVisit(random.Uint64(), now-3600)
	}
	keys := make([]uint64, 10_000)
	for i := range keys {
		keys[i] = random.Uint64()
		table.NoteVisit(keys[i], now)
	}
	for _, key := range keys {
		if !table.HasVisited(key, now+180) || table.HasVisited(key, now+300) || table.HasVisited(^key, now) {
			t.Fatalf("the visit %x is forgotten, kept for too long, or mistaken for another", key)
		}
	}
}
