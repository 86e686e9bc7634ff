package l2

import (
	"encoding/hex"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	f := helloFrame(own, ownAddress, peer, hello{from: "edge-1", faults: 1 << 48, asks: true, yields: 7, holds: []uint32{keyOf(vip)}})
	golden.Check(t, golden.Stable("frames.json", map[string]string{"hello": hex.EncodeToString(f)}))
}
