package l4_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

func TestACaptureOfRealPackets(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, 2)
	ingress, owner := s.nodes[0], s.nodes[1]
	s.arriveAt(ingress)
	s.steer(s.only(owner))
	capture := l4.Capture{Dst: vip4, Packets: 4, For: 10 * time.Second, Snaplen: 96}
	var mu sync.Mutex // guards seen
	seen := map[*node][]l4.PacketSample{}
	var done sync.WaitGroup
	for _, n := range s.nodes {
		done.Go(func() {
			got, err := n.datapath.Capture(context.Background(), capture, func(p l4.PacketSample) error {
				mu.Lock()
				defer mu.Unlock()
				seen[n] = append(seen[n], p)
				return nil
			})
			if err != nil || got.Packets != 4 || got.Lost > 0 {
				t.Errorf("%s: %+v, %v", n.member.Name, got, err)
			}
		})
	}
	for _, n := range s.nodes {
		for deadline := time.Now().Add(5 * time.Second); !l4.Captures(n.datapath) && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
	}
	if _, err := owner.datapath.Capture(context.Background(), capture, nil); !errors.Is(err, l4.ErrCapturing) {
		t.Errorf("a second one: %v", err)
	}
	ingress.apply()     // the capture continues after it
	s.dial(vip6).echo() // excluded by the filter
	s.dial(vip4).echo()
	done.Wait()
	for n, verdict := range map[*node]string{ingress: "redirect", owner: "pass"} {
		for _, p := range seen[n] {
			if p.Verdict != verdict || len(p.Frame) > 96 || p.Ifindex == 0 || time.Since(p.At) > time.Minute {
				t.Errorf("%s: %+v", n.member.Name, p)
			}
		}
	}
	if seen[ingress][0].Reason != terms.XDPSent || seen[owner][0].Reason != terms.XDPReceived {
		t.Errorf("first %s, then %s", seen[ingress][0].Reason, seen[owner][0].Reason)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if got, err := owner.datapath.Capture(ctx, capture, nil); err != nil || got.Packets != 0 {
		t.Errorf("a capture without a matching packet: %+v, %v", got, err)
	}
}

func TestDroppedPacketsBecomeEvents(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n := s.nodes[0]
	noted := make(chan terms.Event, 10)
	n.options.Note = func(e terms.Event) { noted <- e }
	s.check(n.datapath.Close())
	n.open()
	s.arriveAt(n)
	n.steering.Sources = []steering.SteeredSource{{Prefix: netip.MustParsePrefix("10.0.0.0/24"), Blocked: true}}
	s.steer(s.only(n))
	s.check(s.client.Do(func() error {
		c, err := net.DialTimeout("tcp", vip4.String(), 200*time.Millisecond)
		if err == nil {
			c.Close()
			return errors.New("a blocked source was served")
		}
		return nil
	}))
	select {
	case e := <-noted:
		if e.Kind != "packet.dropped" || e.Reason != terms.XDPBlocked || e.Subject != vip4.String() {
			t.Errorf("event %+v", e)
		}
	case <-time.After(5 * time.Second):
		t.Error("there was no event")
	}
}
