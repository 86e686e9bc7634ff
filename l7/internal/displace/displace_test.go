package displace

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/l7/internal/census"
	"github.com/cirque-lb/lb/l7/internal/engine"
)

func TestOnlyANetworkWithMostPlacesLosesOne(t *testing.T) {
	network := func(name rune) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(name)}) }
	for _, c := range []struct {
		holders, waiters string // a letter is a network
		loss             engine.Loss
		late             bool
		want             int
	}{
		{"aaaa", "bbbb", engine.LossOfStalled, false, 2},
		{"aaaa", "b", engine.LossOfWork, false, 0},
		{"aaaa", "b", engine.LossOfWork, true, 1},
		{"aaaa", "b", engine.LossOfOthers, true, 0},
		{"aaaa", "a", engine.LossOfStalled, true, 0},
		{"aabc", "d", engine.LossOfStalled, true, 0},
		{"aab", "b", engine.LossOfStalled, true, 0},
		{"a", "b", engine.LossOfStalled, true, 0},
	} {
		var holders []census.ScannedHolder
		var waiters []census.StarvedWaiter
		for _, name := range c.holders {
			holders = append(holders, census.ScannedHolder{PlaceHolder: engine.PlaceHolder{Network: network(name), Loss: c.loss}})
		}
		for _, name := range c.waiters {
			w := census.StarvedWaiter{Network: network(name), Left: time.Hour}
			if c.late {
				w.Left = lastChance
			}
			waiters = append(waiters, w)
		}
		got := 0
		if matchWaiters(waiters, holders, func(census.StarvedWaiter, census.ScannedHolder) { got++ }); got != c.want {
			t.Errorf("%+v: %d requests are displaced", c, got)
		}
	}
}
