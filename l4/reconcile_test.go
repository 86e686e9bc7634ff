package l4_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf/link"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

func TestChangesOfOtherSoftwareAreRepairedAndReported(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	events := make(chan terms.Event, 1024)
	a.reopen(func(o *l4.Options) { o.Announce, o.Note = o.Interfaces, func(e terms.Event) { events <- e } })
	s.arriveAt(a)
	s.steer(s.only(a, b))
	a.announce("eth0")
	l4.Follow(a.datapath, a.ns.Do)
	detach := func(pin string) func() {
		return func() {
			paths, _ := filepath.Glob(filepath.Join(a.options.Pins, "*", pin))
			if len(paths) == 0 { // before Linux 6.6
				s.check(a.ns.Command("tc", "qdisc", "delete", "dev", "eth0", "clsact").Run())
				return
			}
			l, err := link.LoadPinnedLink(paths[0], nil)
			s.check(err)
			defer l.Close()
			s.check(l.Detach())
		}
	}
	for _, c := range []struct {
		change func()
		event  string
	}{
		{func() { s.ip(a.ns, "route delete local 2001:db8::10 table local") }, "that of 2001:db8::10"},
		// ip flushes until it finds no route, so it can cause a second repair, whose event would hide another missing route.
		{func() { s.ip(a.ns, "route flush table local proto 76") }, "that of 192.0.2.10"},
		{func() { s.check(a.ns.Sysctl("net.ipv4.conf.all.arp_ignore", "0")) }, "set the sysctl to 1"},
		{func() { s.ip(a.ns, "address delete ff02::1:ff00:10/128 dev eth0") }, "multicast groups"},
		{detach("link_xdp_eth0"), "XDP program"},
		{detach("link_sk_lookup"), "sk_lookup"},
		{detach("link_tcx_eth0"), "traffic control"},
		{func() { s.ip(a.ns, "link set eth0 mtu 1500") }, "to 1392 bytes"},
	} {
		c.change()
		s.ip(a.ns, "route replace 203.0.113.0/24 dev lo", "route delete 203.0.113.0/24") // an event, in place of the next period
		for found, deadline := false, time.After(time.Minute); !found; {
			select {
			case e := <-events:
				found = e.Kind == "kernel.repaired" && strings.Contains(e.Detail, c.event)
			case <-deadline:
				t.Fatalf("no event %q; %+v", c.event, a.datapath.Report())
			}
		}
	}
	s.steer(s.only(a))
	s.dial(vip4).echo()
	s.dial(vip6).echo()
	s.check(a.ns.Do(func() error {
		text, err := os.ReadFile("/proc/sys/net/ipv4/conf/all/arp_ignore")
		if string(text) != "1\n" {
			t.Errorf("arp_ignore is %q", text)
		}
		return err
	}))
}

func TestARenamedInterfaceKeepsItsProgram(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n := s.nodes[0]
	program := attached(n)
	s.ip(n.ns, "link set eth0 down", "link set eth0 name wan.7", "link property add dev wan.7 altname eth0")
	n.reconcile()
	n.wantInterfaces("eth0 native")
	if pins, _ := filepath.Glob(filepath.Join(n.options.Pins, "*", "link_xdp_*")); attached(n) != program || len(pins) != 1 {
		t.Errorf("program %d, before %d; pins %v", attached(n), program, pins)
	}
}
