package plan

import (
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	f := Observed{
		Seed:   [16]byte{1},
		Config: &config.Config{Listeners: []*config.Listener{{HTTP3: true}}, Pools: []*config.Pool{{Sticky: new(config.Sticky)}}},
	}
	golden.Check(t,
		golden.Stable("derived-keys.json", map[string][]byte{"quic": quicSecret(f), "sticky": sessionKey(f)}),
	)
}
