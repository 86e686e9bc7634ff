package l4_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// onWarning is a log that calls a function for each warning.
type onWarning struct {
	slog.Handler
	call func()
}

func (onWarning) Enabled(_ context.Context, l slog.Level) bool { return l == slog.LevelWarn }
func (h onWarning) Handle(context.Context, slog.Record) error  { h.call(); return nil }

func TestANodeWaitsForTheLinkThatItsAttachmentTookDown(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n := s.nodes[0]
	returned := make(chan error, 1)
	log := slog.New(onWarning{slog.DiscardHandler, func() {
		go func() { returned <- s.router.Command("ip", "link", "set", "edge-1", "up").Run() }()
	}})
	if !l4.KeepsCarrier(n.datapath, log, "eth0", func() { s.ip(s.router, "link set edge-1 down") }) {
		t.Fatal("the node continued without a link")
	}
	s.check(<-returned)
}

func TestFramesThatADriverDropsAreCountedInTheirNamespace(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, 2)
	ingress, owner := s.nodes[0], s.nodes[1]
	for _, n := range s.nodes {
		if err := n.datapath.CountDriverDrops(); err != nil {
			t.Fatal(err)
		}
	}
	drops := func(n *node) uint64 {
		for _, sample := range n.datapath.Samples() {
			if sample.Name == "lbd_xdp_driver_drops_total" && sample.Labels[1] == "eth0" {
				return uint64(sample.Value)
			}
		}
		t.Fatal("eth0 has no sample")
		return 0
	}
	s.arriveAt(ingress)
	s.steer(s.only(owner))
	s.dial(vip4).echo()
	if n := drops(ingress); n != 0 {
		t.Fatalf("%d drops on a working link", n)
	}
	before := ingress.count(terms.XDPSent)
	// Without GRO, a veth accepts no frames from the XDP program of its other end.
	s.check(s.router.Do(func() error { return l4test.Ethtool("edge-1", l4test.SetGRO, 0) }))
	if !poll.Until(time.Minute, time.Millisecond, func() bool {
		_ = s.client.Do(func() error { _, err := net.DialTimeout("tcp", vip4.String(), 10*time.Millisecond); return err })
		sent := ingress.count(terms.XDPSent) - before
		return sent > 3 && drops(ingress) >= sent-1 // the last ACK of the echo may have left before
	}) {
		t.Errorf("%d drops of %d frames", drops(ingress), ingress.count(terms.XDPSent)-before)
	}
	if n := drops(owner); n != 0 {
		t.Errorf("the other namespace has %d drops", n)
	}
}
