package gossip_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
)

func TestAValueArrivesWholeOrNotAtAll(t *testing.T) {
	t.Parallel()
	const full = gossip.MaxRecordSize - 10 // with header and quotes, it fills one chunk
	topic := gossip.Topic[string]{Spec: gossip.Spec{Name: "large", Chunks: 3}}
	network, random := gossiptest.Network{Manual: true}, rand.New(rand.NewPCG(1, 2))
	a, b := network.Member("a"), network.Member("b")
	var cache gossip.Cache[string]
	published := map[string]bool{}
	for round := range 60 {
		value := strings.Repeat(string(rune('a'+round%26)), []int{0, full, full + 1, 3 * full}[random.IntN(4)])
		published[value] = true
		if err := topic.Publish(a, value); err != nil {
			t.Fatal(err)
		}
		if topic.Publish(a, strings.Repeat("x", 4*full)) == nil {
			t.Fatal("a value beyond the chunks was accepted")
		}
		for _, i := range random.Perm(topic.Chunks) {
			b.Inject("a", topic.Record(i), a.Body("a", topic.Record(i)))
			if got := topic.ReadCached(b, &cache); len(got) > 0 && !published[got[0].Value] {
				t.Fatalf("round %d: the reader got a mix of two values", round)
			}
		}
		if got := topic.ReadCached(b, &cache); len(got) != 1 || got[0].Value != value || got[0].Changed {
			t.Fatalf("round %d: the cache lacks the value after all chunks have arrived", round)
		}
	}
	if err := topic.Withdraw(a); err != nil || len(topic.Read(a)) > 0 {
		t.Errorf("the value is not withdrawn: %v", err)
	}
}
