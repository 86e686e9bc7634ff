package quota

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	c := golden.Must(Private()).Counts("api", func() *[32]byte { return &[32]byte{1} })
	golden.Check(t,
		golden.Stable(fmt.Sprintf("layout-%x.json", layout&0xffff), map[string]any{
			"parts":  []int{ways, processesAt, ratesAt, usesAt, countersAt, visitsAt, ownAt, size, lockFormat},
			"header": golden.Offsets[header](), "rate": golden.Offsets[rate](), "counter": golden.Offsets[counter](),
		}),
		golden.Stable("keys.json", []uint64{c.Key("alice"), c.KeyOfAddress(netip.MustParseAddr("192.0.2.1"))}),
	)
}
