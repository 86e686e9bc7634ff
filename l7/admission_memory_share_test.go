package l7

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7/share"
)

func TestShortMemoryRejectsAndClosesOnlyTheLargestClient(t *testing.T) {
	const greedy = 2 * minLargeClient / connectionBytes
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, bounded("memory: 1TiB", "", o.addr))
	dialOther := func() *peer {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", l.addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return newPeer(t, c)
	}
	const unfinished = "GET / HTTP/1.1\r\nHost: a\r\n"
	other := dialOther().send(unfinished)
	for range greedy {
		l.dial().send(unfinished)
	}
	m := &l.proxy.engine.memory
	l.await(func() bool { return l.proxy.server.connections.Load() == greedy+1 && m.used.Load() > 0 })
	rejected := func() bool {
		return strings.HasSuffix(l.dial().send(unfinished+"Connection: close\r\n\r\n").readAll(), ": memory_limit\n")
	}
	l.await(func() bool { // a garbage collection can end the pressure
		m.limit.Store(m.used.Load() / 100 * 99)
		return m.level.Load() == memoryExceeded && rejected() && dialOther().get("/").body == "ok" && rejected()
	})
	m.limit.Store(1)
	l.await(func() bool { return l.proxy.server.connections.Load() <= greedy/2+1 })
	m.limit.Store(1 << 40)
	l.await(func() bool { return m.level.Load() == memoryNormal })
	other.send("\r\n").response().want(t, "200", "ok")
}

func TestTheLargestNetworksAreCutToACommonSize(t *testing.T) {
	var holders []memoryHolder
	for network, connections := range []int{100, 80, 10, 10} {
		for port := range connections {
			peer := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(network)}), uint16(port))
			holders = append(holders, memoryHolder{share.Of(peer), 1 << 20})
		}
	}
	var closed [4]int
	for c := range heldByNetwork(holders).victims(holders, 0.25) {
		closed[c.Network.As4()[3]]++
	}
	if closed != [4]int{35, 15, 0, 0} {
		t.Errorf("the networks lose %v connections", closed)
	}
}
