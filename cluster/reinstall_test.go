package cluster

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/porttest"
)

func TestAReinstalledNodeIsAcceptedAlthoughItNeverLookedDead(t *testing.T) {
	n := newNetwork(t)
	n.pace = brisk
	n.pace.suspicion = 1 << 20 // no node is declared dead
	n.start("a")
	at := netip.MustParseAddrPort(porttest.Address(t))
	n.start("b", func(o *Options) { o.Bind = at })
	n.agree("a=4 b=4", "a", "b")
	n.kill("b")
	b := n.start("b", func(o *Options) { o.Bind, o.IdentityFile = at, "" })
	if err := b.Publish("part", []byte("new"), false); err != nil {
		t.Fatal(err)
	}
	n.eventually("the record of the new b", func(c *Cluster) bool { return len(c.Records("part")) == 1 }, "a")
}
