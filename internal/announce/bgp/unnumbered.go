package bgp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv6"
)

// Timing of the search for a router on an interface.
const (
	searchRound  = time.Second // between two solicitations
	searchRounds = 4
)

// Link-local multicast groups (RFC 4291, section 2.7.1).
var (
	allNodes   = netip.MustParseAddr("ff02::1")
	allRouters = netip.MustParseAddr("ff02::2")
)

// locate returns the router's address. If the configuration names only an interface, locate searches for the router
// there. The search is repeated before each connection, for two reasons. The router may have been replaced by one with
// a different address. Or it may have restarted, and need the search's packets to learn this node's address again.
func (p *peer) locate() (netip.Addr, error) {
	if p.config.Interface == "" {
		return p.config.Address, nil
	}
	router, err := findRouter(p.ctx, p.config.Interface, p.tried)
	if err != nil {
		return router, err
	}
	if slices.Contains(p.tried, router) || len(p.tried) == maxTried {
		p.tried = nil
	}
	p.tried = append(p.tried, router)
	if router != p.address() {
		if link := p.bfd(); link != nil {
			link.Close()
		}
		p.mu.Lock()
		p.state.Address = router
		p.mu.Unlock()
		p.startBFD(nil)
	}
	return router, nil
}

// watchInterface shuts down the read side of conn if the connection's interface is removed or recreated. The watch
// lasts until stop is called. The kernel reports no error when an interface goes, so without the watch the session
// would last until its hold time expires.
func (p *peer) watchInterface(conn *net.TCPConn) (stop func()) {
	ctx, stop := context.WithCancel(p.ctx)
	if p.config.Interface == "" {
		return stop
	}
	first, err := net.InterfaceByName(p.config.Interface)
	if err != nil {
		return stop
	}
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(watchEvery):
			}
			all, err := net.Interfaces()
			if err != nil || slices.ContainsFunc(all, func(i net.Interface) bool { return i.Index == first.Index }) {
				continue
			}
			// Check a second time, because net.Interfaces can miss an interface while other interfaces are changing.
			if _, err := net.InterfaceByIndex(first.Index); err != nil {
				_ = conn.CloseRead()
				return
			}
		}
	}()
	return stop
}

// watchEvery is how often to check that a session's interface still exists.
const watchEvery = 2 * time.Second

// maxTried limits how many hosts on a link are tried, one after another, as the BGP router.
const maxTried = 64

// findRouter searches for a router on an interface, and returns its link-local address with the zone. Any host that
// forwards packets may respond, not just the BGP router. So the caller passes the hosts that it has already tried, and
// findRouter prefers a new one.
func findRouter(ctx context.Context, name string, tried []netip.Addr) (netip.Addr, error) {
	i, conn, err := listenAt(name)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for range searchRounds {
		if err := solicit(conn, i); err != nil {
			return netip.Addr{}, &Error{"search for the router: " + err.Error(), "check the link and the firewall of this node for ICMPv6"}
		}
		if router := awaitRouter(conn, tried); router.IsValid() {
			return router.WithZone(name), nil
		}
	}
	return netip.Addr{}, &Error{"no router responds at " + name,
		"check the link, and enable IPv6 with router advertisements on the port of the router " +
			"(FRR: neighbor PORT interface; BIRD: protocol radv)"}
}

// listenAt opens an ICMPv6 socket at the link-local address of an interface.
func listenAt(name string) (*net.Interface, *icmp.PacketConn, error) {
	i, err := net.InterfaceByName(name)
	if err != nil {
		return nil, nil, &Error{"this node has no interface " + name, "correct `interface` of this peer: ip -br link"}
	}
	if i.Flags&net.FlagRunning == 0 {
		return nil, nil, &Error{"the interface " + name + " is down", "check the link: ip link show " + name}
	}
	addresses := addressesOf(i)
	at := slices.IndexFunc(addresses, func(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() })
	if at < 0 {
		return nil, nil, &Error{"the interface " + name +
			" has no link-local IPv6 address", "enable IPv6 on it: ip -6 address show " + name}
	}
	// Give the zone as the interface's index, not its name. Package net caches the mapping from names to indexes for a
	// minute, so it may be stale after an interface is recreated. A numeric zone also refreshes that cache.
	conn, err := icmp.ListenPacket("ip6:58", addresses[at].WithZone(strconv.Itoa(i.Index)).String())
	if errors.Is(err, os.ErrPermission) {
		return nil, nil, &Error{"search for the router: " + err.Error(), "give lbd CAP_NET_RAW"}
	}
	if err != nil {
		return nil, nil, fmt.Errorf("search for the router: %w", err)
	}
	c := conn.IPv6PacketConn()
	// Receivers require this hop limit (RFC 4861, section 6.1).
	if err := errors.Join(c.SetMulticastHopLimit(255), c.SetMulticastLoopback(false), c.SetMulticastInterface(i)); err != nil {
		conn.Close()
		return nil, nil, fmt.Errorf("search for the router: %w", err)
	}
	return i, conn, nil
}

// solicit sends three messages (RFC 4861, section 4).
//   - A router advertisement, because FRR accepts a session only from an address that has advertised itself. The
//     advertised lifetime is 0, so this node does not become a default router.
//   - A router solicitation, which finds routers that advertise themselves.
//   - An echo request, which finds routers that do not advertise themselves.
func solicit(conn *icmp.PacketConn, i *net.Interface) error {
	var source []byte // the option with the link-layer address
	if len(i.HardwareAddr) == 6 {
		source = append([]byte{1, 1}, i.HardwareAddr...)
	}
	send := func(to netip.Addr, kind ipv6.ICMPType, body []byte) error {
		message := append([]byte{byte(kind), 0, 0, 0}, body...) // the kernel sets the checksum
		_, err := conn.WriteTo(message, &net.IPAddr{IP: to.AsSlice(), Zone: i.Name})
		return err
	}
	if err := conn.SetDeadline(time.Now().Add(searchRound)); err != nil {
		return err
	}
	if err := send(allNodes, ipv6.ICMPTypeRouterAdvertisement, append(make([]byte, 12), source...)); err != nil {
		return err
	}
	// Ignore an error here, because a firewall may block echo requests and still allow neighbour discovery.
	_ = send(allRouters, ipv6.ICMPTypeEchoRequest, make([]byte, 4))
	return send(allRouters, ipv6.ICMPTypeRouterSolicitation, append(make([]byte, 4), source...))
}

// awaitRouter waits for responses, and returns the first router that has not been tried yet. When conn's deadline
// passes, it falls back to a router that responded but was tried before. If no router responded, it returns the zero
// address.
func awaitRouter(conn *icmp.PacketConn, tried []netip.Addr) netip.Addr {
	first := len(tried) // the fallback: the lowest index in `tried` whose router has responded
	b := make([]byte, 1)
	for {
		_, from, err := conn.ReadFrom(b)
		if err != nil && first < len(tried) {
			return tried[first]
		}
		if err != nil {
			return netip.Addr{}
		}
		a, _ := netip.ParseAddr(from.String())
		kind := ipv6.ICMPType(b[0])
		if !a.IsLinkLocalUnicast() || kind != ipv6.ICMPTypeRouterAdvertisement && kind != ipv6.ICMPTypeEchoReply {
			continue
		}
		at := slices.Index(tried, a)
		if at < 0 {
			return a
		}
		first = min(first, at)
	}
}
