package fairshare

import (
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The gate can serve 100 callers a second.
func TestAStandingQueueIsKeptShort(t *testing.T) {
	for _, c := range []struct {
		name               string
		perSecond, seconds int
		addresses          int
		rejectsOthers      bool
	}{
		{"a crowd", 400, 20, 1 << 16, true},
		{"one client", 400, 20, 1, false},
		{"a burst", 180, 1, 1 << 16, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, began := NewGate(1, 1024), time.Now()
			var all sync.WaitGroup
			var lastWait time.Duration // the slot guards it, and served
			served, rejectsOthers := 0, false
			for i := range c.perSecond * c.seconds {
				time.Sleep(time.Second / time.Duration(c.perSecond))
				rejectsOthers = rejectsOthers || g.IsCongested(Client{})
				n := i % c.addresses
				client, arrived := Client{Network: netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)})}, time.Now()
				all.Go(func() {
					if !g.IsCongested(client) && g.Acquire(t.Context(), client) == nil {
						served++
						lastWait = time.Since(arrived)
						time.Sleep(10 * time.Millisecond)
						g.Release()
					}
				})
			}
			all.Wait()
			rate := float64(served) / time.Since(began).Seconds()
			if rate < 99 || lastWait > time.Second || rejectsOthers != c.rejectsOthers {
				t.Errorf("%s: it served %.0f a second, the last after %v; it rejects others: %t", c.name, rate, lastWait, rejectsOthers)
			}
		})
	}
}
