package l7

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestOneClientCannotKeepAllPlacesOfABackend(t *testing.T) {
	upload := "POST /slow HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.1\r\nContent-Length: 9\r\n\r\nx"
	for name, c := range map[string]struct{ limits, request string }{
		"stalled uploads": {"per_backend: 4, wait: 5s", upload},
		"slow responses":  {"requests: 4, wait: 2s", requestFor("192.0.2.1", "/slow")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != "" && !strings.Contains(head, "/slow"); head = c.request() {
					c.send(ok)
				}
				c.readAll()
			})
			l := startLab(t, labOptions{threads: 2}, "trusted: [127.0.0.1/32]\n"+poolWithLimits(c.limits, o.addr))
			load := l.proxy.engine.view.Load().byName["app"].members[0].load
			for range 12 {
				l.dial().send(c.request)
			}
			l.await(func() bool { return load.requests.Load() == 12 && load.pending.Load() > 0 })
			l.dial().send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
		})
	}
}

func TestOnlyANetworkWithMostPlacesLosesOne(t *testing.T) {
	network := func(name rune) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(name)}) }
	for _, c := range []struct {
		holders, waiters string // a letter is a network
		loss             loss
		late             bool
		want             int
	}{
		{"aaaa", "bbbb", lossOfStalled, false, 2},
		{"aaaa", "b", lossOfWork, false, 0},
		{"aaaa", "b", lossOfWork, true, 1},
		{"aaaa", "b", lossOfOthers, true, 0},
		{"aaaa", "a", lossOfStalled, true, 0},
		{"aabc", "d", lossOfStalled, true, 0},
		{"aab", "b", lossOfStalled, true, 0},
		{"a", "b", lossOfStalled, true, 0},
	} {
		var holders []placeHolder
		var waiters []starvedWaiter
		for _, name := range c.holders {
			holders = append(holders, placeHolder{network: network(name), loss: c.loss})
		}
		for _, name := range c.waiters {
			w := starvedWaiter{network: network(name), left: time.Hour}
			if c.late {
				w.left = lastChance
			}
			waiters = append(waiters, w)
		}
		got := 0
		if matchWaiters(waiters, holders, func(starvedWaiter, placeHolder) { got++ }); got != c.want {
			t.Errorf("%+v: %d requests are displaced", c, got)
		}
	}
}
