package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	routerHost   = 100
	firstBackend = 201
	startTime    = 2 * time.Minute
)

// A service is an address of the site. All of them have the same pool.
type service struct {
	name, network string
	at            netip.AddrPort
	keys          string // extra configuration keys; empty for a listener
}

var (
	vip4, vip6 = netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("2001:db8::7")
	services   = []service{
		{"listener", "tcp", netip.AddrPortFrom(vip4, 80), ""},
		{"nat", "tcp", netip.AddrPortFrom(vip4, 81), "forward: nat"},
		{"ipip", "tcp", netip.AddrPortFrom(vip4, 82), "forward: ipip"},
		{"l2", "tcp", netip.AddrPortFrom(vip4, 83), "forward: l2"},
		{"gue-affinity", "tcp", netip.AddrPortFrom(vip4, 84), "forward: gue, affinity: client"},
		{"gue-ipv6", "tcp", netip.AddrPortFrom(vip6, 85), "forward: gue"},
		{"udp-nat", "udp", netip.AddrPortFrom(vip4, 81), "forward: nat"},
		{"udp-ipip", "udp", netip.AddrPortFrom(vip4, 82), "forward: ipip"},
	}
)

type site struct {
	*lan.LAN
	*rand.Rand
	router, visitor *l4test.Namespace
	nodes           []*l4test.Namespace
	backends        []*backend
	flows           flows
}

type backend struct {
	address  netip.Addr
	weight   int // 0: it is not in the pool
	sick     atomic.Bool
	returned func() // ends the excuse for its removal
}

func hostAddress(host int) netip.Addr { return netip.AddrFrom4([4]byte{10, 88, 0, byte(host)}) }

func hostAddress6(host int) netip.Addr { return netip.MustParseAddr(fmt.Sprint("fd88::", host)) }

// newSite connects the hosts. After an error, the caller closes the part that exists.
func newSite(lbd string, random *rand.Rand) (s *site, err error) {
	s = &site{Rand: random}
	s.LAN, err = lan.New("services", lbd, filepath.Join(filepath.Dir(lbd), "lbctl"))
	if err != nil {
		return s, err
	}
	if err := s.connectVisitor(); err != nil {
		return s, err
	}
	for i, name := range lan.Nodes {
		ns, err := s.join(name, i+1)
		if err != nil {
			return s, err
		}
		s.nodes = append(s.nodes, ns)
	}
	for i := range 5 {
		if err := s.addBackend(firstBackend+i, max(0, min(1, 3-i))); err != nil {
			return s, err
		}
	}
	return s, nil
}

func (s *site) connectVisitor() (err error) {
	s.router, err = s.Join("router", routerHost)
	if err != nil {
		return err
	}
	s.visitor, err = s.Network.Namespace("visitor")
	if err != nil {
		return err
	}
	near := []netip.Prefix{netip.MustParsePrefix("10.9.0.1/24"), netip.MustParsePrefix("2001:db8:1::1/64")}
	far := []netip.Prefix{netip.MustParsePrefix("10.9.0.2/24"), netip.MustParsePrefix("2001:db8:1::2/64")}
	return errors.Join(s.router.Router(),
		s.Network.Connect(l4test.End{In: s.router, Name: "visitor", Address: near},
			l4test.End{In: s.visitor, Name: "eth0", Address: far}, 1500),
		lan.Command(s.router, "ip", "address add %s/64 dev eth0 nodad", hostAddress6(routerHost)),
		lan.Command(s.router, "ip", "route add 198.51.100.0/24 via %s", far[0].Addr()),
		lan.Command(s.visitor, "ip", "route add local 198.51.100.0/24 dev lo"),
		lan.Command(s.visitor, "ip", "route add default via %s", near[0].Addr()),
		lan.Command(s.visitor, "ip", "route add default via %s", near[1].Addr()))
}

func (s *site) join(name string, host int) (*l4test.Namespace, error) {
	ns, err := s.Join(name, host)
	if err != nil {
		return nil, err
	}
	return ns, errors.Join(
		lan.Command(ns, "ip", "address add %s/64 dev eth0 nodad", hostAddress6(host)),
		lan.Command(ns, "ip", "route add default via %s", hostAddress(routerHost)),
		lan.Command(ns, "ip", "route add default via %s", hostAddress6(routerHost)))
}

// addBackend starts a host with the agent. It serves until the process ends.
func (s *site) addBackend(host, weight int) error {
	b, name := &backend{address: hostAddress(host), weight: weight, returned: func() {}}, fmt.Sprint("backend-", host)
	s.backends = append(s.backends, b)
	ns, err := s.join(name, host)
	if err == nil {
		err = lan.Command(ns, s.Binary(), "agent -i eth0 --vip %s,%s --from 10.88.0.0/24 --pins %s/%s --run-dir %s/%[4]s",
			vip4, vip6, s.Pins(), name, s.Dir)
	}
	if err != nil {
		return err
	}
	return ns.Do(func() error {
		health, err := net.Listen("tcp", ":8000")
		if err != nil {
			return err
		}
		go http.Serve(health, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if b.sick.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		errs := []error{b.serveUDP(netip.AddrPortFrom(b.address, 80)), b.serveUDP(netip.AddrPortFrom(vip4, 82))}
		for port := 80; port <= 85; port++ {
			errs = append(errs, b.serveTCP(port))
		}
		return errors.Join(errs...)
	})
}

// reply has the address of the backend and that of its peer, with 16 bytes each, and the request.
func (b *backend) reply(peer netip.AddrPort, request []byte) []byte {
	own, other := b.address.As16(), peer.Addr().As16()
	return slices.Concat(own[:], other[:], request)
}

func (b *backend) serveTCP(port int) error {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	if err != nil {
		return err
	}
	go func() {
		for c, err := l.AcceptTCP(); err == nil; c, err = l.AcceptTCP() {
			go func() {
				defer c.Close()
				request := make([]byte, 1)
				for _, err := c.Read(request); err == nil; _, err = c.Read(request) {
					c.Write(b.reply(c.RemoteAddr().(*net.TCPAddr).AddrPort(), request))
				}
			}()
		}
	}()
	return nil
}

func (b *backend) serveUDP(at netip.AddrPort) error {
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		return err
	}
	go func() {
		request := make([]byte, 1)
		for _, from, err := c.ReadFromUDPAddrPort(request); err == nil; _, from, err = c.ReadFromUDPAddrPort(request) {
			c.WriteToUDPAddrPort(b.reply(from, request), from)
		}
	}()
	return nil
}

func (s *site) start(ctx context.Context) error {
	for i, name := range lan.Nodes {
		if err := errors.Join(s.Install(name, i+1, `log: { access: "off" }`), s.PowerOn(name)); err != nil {
			return err
		}
	}
	for _, name := range lan.Nodes {
		if err := rig.Until(ctx, startTime, func() error { return s.Node(name).Ctl("config", "adopt") }); err != nil {
			return err
		}
	}
	return errors.Join(s.configure(ctx), s.awaitNodes(ctx), s.route(-1))
}

// configure applies the pool to the cluster. The store may be without a leader for a moment after a reboot.
func (s *site) configure(ctx context.Context) error {
	var text strings.Builder
	fmt.Fprintf(&text, "listeners: { proxy: { bind: %q, protocol: tcp, pool: app } }\nservices:\n", services[0].at)
	for _, one := range services[1:] {
		fmt.Fprintf(&text, "  %s: { bind: %q, protocol: %s, %s, pool: app }\n", one.name, one.at, one.network, one.keys)
	}
	text.WriteString("pools:\n  app:\n    check: { http: /, port: 8000 }\n    backends:\n")
	for _, b := range s.backends {
		if b.weight > 0 {
			fmt.Fprintf(&text, "      - { address: \"%s:80\", weight: %d }\n", b.address, b.weight)
		}
	}
	return rig.Until(ctx, startTime, func() error { return s.Apply(text.String()) })
}

func (s *site) awaitNodes(ctx context.Context) error {
	return rig.Until(ctx, startTime, func() error {
		for _, name := range lan.Nodes {
			if status, err := s.Node(name).Status(); err != nil || !status.AllServe(len(lan.Nodes)) || len(status.Services) == 0 {
				return fmt.Errorf("%s has the nodes %+v: %v", name, status.Nodes, err)
			}
		}
		return nil
	})
}

// route lets the router send the VIPs to all nodes except one, in a random order.
func (s *site) route(without int) error {
	var hops4, hops6 []netip.Addr
	for _, i := range s.Perm(len(lan.Nodes)) {
		if i != without {
			hops4, hops6 = append(hops4, hostAddress(i+1)), append(hops6, hostAddress6(i+1))
		}
	}
	defer s.flows.excuse(paths)()
	return errors.Join(s.router.Route(netip.PrefixFrom(vip4, 32), hops4...), s.router.Route(netip.PrefixFrom(vip6, 128), hops6...))
}
