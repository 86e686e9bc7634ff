package bgp

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
)

var (
	start     = time.Unix(1000, 0)
	hop4      = netip.MustParseAddr("10.0.0.11")
	hop6      = netip.MustParseAddr("2001:db8::11")
	vip4      = netip.MustParsePrefix("192.0.2.10/32")
	vip6      = netip.MustParsePrefix("2001:db8:1::10/128")
	twoVIPs   = map[netip.Prefix]netip.Addr{vip4: hop4, vip6: hop6}
	testTerms = Terms{AS: 65011, PeerAS: 65000, RouterID: hop4, Communities: [][]uint32{{65000, 100}, {65000, 1, 2}}}
	bothOpen  = []bgp.ParameterCapabilityInterface{bgp.NewCapMultiProtocol(bgp.RF_IPv4_UC),
		bgp.NewCapMultiProtocol(bgp.RF_IPv6_UC), bgp.NewCapFourOctetASNumber(65000)}
)

// sent returns the output of a session as a router reads it, and removes it.
func sent(t *testing.T, s *Session) (all []string) {
	t.Helper()
	for len(s.Output) > 0 {
		m, err := bgp.ParseBGPMessage(s.Output)
		if err != nil {
			t.Fatalf("a router cannot read %x: %v", s.Output, err)
		}
		all = append(all, describe(m))
		s.Written(int(m.Header.Len))
	}
	return all
}

func describe(m *bgp.BGPMessage) string {
	switch b := m.Body.(type) {
	case *bgp.BGPOpen:
		return fmt.Sprintf("open AS %d hold %d", b.MyAS, b.HoldTime)
	case *bgp.BGPKeepAlive:
		return "keepalive"
	case *bgp.BGPNotification:
		return fmt.Sprintf("notification %d/%d", b.ErrorCode, b.ErrorSubcode)
	case *bgp.BGPUpdate:
		if end, family := b.IsEndOfRib(); end {
			return "end of " + family.String()
		}
		var parts []string
		for _, w := range b.WithdrawnRoutes {
			parts = append(parts, "withdraw "+w.NLRI.String())
		}
		for _, n := range b.NLRI {
			parts = append(parts, "announce "+n.NLRI.String())
		}
		for _, a := range b.PathAttributes {
			parts = append(parts, fmt.Sprint(a))
		}
		return strings.Join(parts, " ")
	}
	return fmt.Sprintf("%T", m.Body)
}

func message(t *testing.T, m *bgp.BGPMessage) []byte {
	t.Helper()
	b, err := m.Serialize()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func openFrom(t *testing.T, as uint16, hold uint16, capabilities []bgp.ParameterCapabilityInterface) []byte {
	m, err := bgp.NewBGPOpenMessage(as, hold, netip.MustParseAddr("10.0.0.1"),
		[]bgp.OptionParameterInterface{bgp.NewOptionParameterCapability(capabilities)})
	if err != nil {
		t.Fatal(err)
	}
	return message(t, m)
}

func established(t *testing.T, testTerms Terms) *Session {
	t.Helper()
	s := NewSession(testTerms, start)
	for _, b := range [][]byte{openFrom(t, 65000, 9, bothOpen), message(t, bgp.NewBGPKeepAliveMessage())} {
		if err := s.Receive(b, start); err != nil {
			t.Fatal(err)
		}
	}
	if got := sent(t, s); !slices.Equal(got, []string{"open AS 65011 hold 90", "keepalive"}) || s.State != Established {
		t.Fatalf("%v after %q", s.State, got)
	}
	return s
}

func wants(t *testing.T, s *Session, what string, want ...string) {
	t.Helper()
	if got := sent(t, s); !slices.Equal(got, want) {
		t.Errorf("%s:\n got %q\nwant %q", what, got, want)
	}
}

func TestASessionAnnouncesAndWithdraws(t *testing.T) {
	s := established(t, testTerms)
	common := "{Origin: i} {AsPath: 65011} "
	communities := "{Communities: 65000:100} {LargeCommunity: [ 65000:1:2]}"
	s.Announce(twoVIPs)
	got := sent(t, s)
	want := []string{
		"announce 192.0.2.10/32 " + common + communities + " {Nexthop: 10.0.0.11}", "end of ipv4-unicast",
		common + communities + " {MpReach(ipv6-unicast): {Nexthop: 2001:db8::11, NLRIs: [2001:db8:1::10/128:0]}}", "end of ipv6-unicast",
	}
	if !slices.Equal(got, want) {
		t.Errorf("first routes:\n got %q\nwant %q", got, want)
	}
	s.Announce(twoVIPs)
	wants(t, s, "without a change")
	s.Announce(map[netip.Prefix]netip.Addr{vip6: hop6})
	wants(t, s, "without the IPv4 VIP", "withdraw 192.0.2.10/32")
	s.Announce(nil)
	wants(t, s, "without VIPs", "{MpUnreach(ipv6-unicast): {NLRIs: [2001:db8:1::10/128:0]}}")
}

func TestARouterCanRequestTheRoutesAgain(t *testing.T) {
	s := established(t, testTerms)
	s.Announce(twoVIPs)
	sent(t, s)
	if err := s.Receive(message(t, bgp.NewBGPRouteRefreshMessage(bgp.AFI_IP, 0, bgp.SAFI_UNICAST)), start); err != nil {
		t.Fatal(err)
	}
	s.Announce(twoVIPs)
	if got := sent(t, s); len(got) != 1 || !strings.HasPrefix(got[0], "announce 192.0.2.10/32 ") {
		t.Errorf("after a route refresh: %q", got)
	}
}

func TestManyRoutesFitIntoMessages(t *testing.T) {
	long := testTerms
	for i := range 29 {
		long.Communities = append(long.Communities, []uint32{65000, 1, uint32(i)})
	}
	s := established(t, long)
	routes := map[netip.Prefix]netip.Addr{}
	for i := range 1000 {
		a := netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 14: byte(i >> 8), 15: byte(i)})
		routes[netip.PrefixFrom(a, 128)] = hop6
	}
	s.Announce(routes)
	if got := strings.Count(strings.Join(sent(t, s), " "), "/128"); got != 1000 {
		t.Errorf("the router got %d routes, want 1000", got)
	}
	s.Announce(nil)
	if got := strings.Count(strings.Join(sent(t, s), " "), "/128"); got != 1000 {
		t.Errorf("the router lost %d routes, want 1000", got)
	}
}

func TestARouterWithoutIPv6GetsNoIPv6Routes(t *testing.T) {
	s := NewSession(testTerms, start)
	for _, b := range [][]byte{openFrom(t, 65000, 9, bothOpen[2:]), message(t, bgp.NewBGPKeepAliveMessage())} {
		if err := s.Receive(b, start); err != nil {
			t.Fatal(err)
		}
	}
	sent(t, s)
	s.Announce(twoVIPs)
	if got := sent(t, s); len(got) != 2 || !strings.HasPrefix(got[0], "announce 192.0.2.10/32 ") || len(s.Announced) != 1 {
		t.Errorf("%q, %v", got, s.Announced)
	}
}

// A router that knows only AS numbers of 2 bytes gets a longer one in AS4_PATH (RFC 6793).
func TestAnOldRouterGetsALongASNumber(t *testing.T) {
	long := testTerms
	long.AS = 4200000001
	s := NewSession(long, start)
	for _, b := range [][]byte{openFrom(t, 65000, 9, nil), message(t, bgp.NewBGPKeepAliveMessage())} {
		if err := s.Receive(b, start); err != nil {
			t.Fatal(err)
		}
	}
	sent(t, s)
	s.Announce(twoVIPs)
	for _, want := range [][]byte{
		{byte(bgp.BGP_ATTR_TYPE_AS_PATH), 4, 2, 1, 0x5b, 0xa0},              // 23456
		{byte(bgp.BGP_ATTR_TYPE_AS4_PATH), 6, 2, 1, 0xfa, 0x56, 0xea, 0x01}, // 4200000001
	} {
		if !bytes.Contains(s.Output, want) {
			t.Errorf("%x lacks %x", s.Output, want)
		}
	}
}

func TestASessionSendsKeepAlivesAndExpires(t *testing.T) {
	s := established(t, testTerms) // hold time 9 s
	if next := s.Next(); next != start.Add(3*time.Second) {
		t.Errorf("the first timer is at %v, want 3 s", next.Sub(start))
	}
	for at := time.Duration(0); at < 9*time.Second; at += 500 * time.Millisecond {
		if err := s.Advance(start.Add(at)); err != nil {
			t.Fatalf("after %v: %v", at, err)
		}
	}
	wants(t, s, "in 9 s", "keepalive", "keepalive")
	err := s.Advance(start.Add(9 * time.Second))
	if err == nil || !strings.Contains(err.Error(), "hold time expired") {
		t.Errorf("after a silence of 9 s: %v", err)
	}
	wants(t, s, "at the end", "notification 4/0")
}

// A session continues in another process, even in the middle of a message.
func TestASuccessorContinuesASessionWithARouter(t *testing.T) {
	s := established(t, testTerms)
	s.Announce(twoVIPs)
	sent(t, s)
	keepAlive := message(t, bgp.NewBGPKeepAliveMessage())
	if err := s.Receive(keepAlive[:7], start); err != nil {
		t.Fatal(err)
	}
	s.KeepAlive(start)
	s.Written(5)
	text, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	next := &Session{}
	if err := json.Unmarshal(text, next); err != nil {
		t.Fatal(err)
	}
	next.Resume(start.Add(time.Minute))
	if err := next.Receive(keepAlive[7:], start.Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	next.Announce(twoVIPs)
	if want := append(slices.Clone(keepAlive[5:]), keepAlive...); !slices.Equal(next.Output, want) {
		t.Errorf("the router gets %x, want the rest of a keepalive and a whole one", next.Output)
	}
}

func TestErrorsNameTheirFix(t *testing.T) {
	notify := func(code, subcode uint8, data ...byte) []byte {
		return message(t, bgp.NewBGPNotificationMessage(code, subcode, data))
	}
	for _, c := range []struct {
		name     string
		received []byte
		text, do string
		reply    []string
	}{
		{"the router has another AS", openFrom(t, 64999, 90, nil), "has AS 64999, but the configuration expects AS 65000",
			"as: 64999", []string{"notification 2/2"}},
		{"the router expects another AS", notify(2, 2), "a different AS number from this node", "announce.bgp.as", nil},
		{"the router saw no messages", notify(4, 0), "hold time expired", "link", nil},
		{"an operator ends the session", notify(6, 2, 4, 'w', 'o', 'r', 'k'), `(notification 6/2): "work"`, "enable the neighbor", nil},
		{"another daemon has the session", notify(6, 7), "another session", "BIRD or FRR", nil},
		{"the hold time is too short", openFrom(t, 65000, 2, nil), "hold time below 3 s", "bfd", []string{"notification 2/6"}},
		{"no BGP at all", []byte("HTTP/1.1 400 Bad Request\r\n\r\n"), "invalid length", "", []string{"notification 1/2"}},
	} {
		s := NewSession(testTerms, start)
		sent(t, s)
		err := s.Receive(c.received, start)
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Text, c.text) || !strings.Contains(e.Fix, c.do) {
			t.Errorf("%s: %#v, want %q with %q", c.name, err, c.text, c.do)
		}
		wants(t, s, c.name, c.reply...)
	}
}

// This node accepts no routes, so it does not even parse them.
func TestRoutesOfTheRouterAreIgnored(t *testing.T) {
	s := established(t, testTerms)
	update := message(t, bgp.NewBGPUpdateMessage(nil, nil, nil))
	update[19], update[20] = 0xff, 0xff // a length beyond the message
	if err := s.Receive(update, start); err != nil || len(s.Output) > 0 {
		t.Errorf("%v, output %x", err, s.Output)
	}
}
