package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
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
	*lan.Site
	*rand.Rand
	backends []*backend
	flows    verdicts
}

type backend struct {
	address  netip.Addr
	weight   int // 0: it is not in the pool
	sick     atomic.Bool
	returned func() // ends the excuse for its removal
}

// addBackend starts a host with the agent. It serves until the process ends.
func (s *site) addBackend(number, weight int) error {
	b := &backend{address: lan.Address(number), weight: weight, returned: func() {}}
	s.backends = append(s.backends, b)
	host, err := s.AddBackend(number, vip4.String(), vip6.String())
	if err != nil {
		return err
	}
	for port, address := range map[uint16]netip.Addr{80: b.address, 82: vip4, 83: vip4, 84: vip4, 85: vip6} {
		if _, err := host.ServeEchoAs(b.address, netip.AddrPortFrom(address, port)); err != nil {
			return err
		}
	}
	return flows.Serve(host, ":8000", &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if b.sick.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})})
}

func (s *site) start(ctx context.Context) error {
	err := errors.Join(lan.Command(s.Router, "ip", "route add 198.51.100.0/24 via "+lan.RoutedClient), // see randomSource
		lan.Command(s.Client, "ip", "route add local 198.51.100.0/24 dev lo"))
	for i, weight := range []int{1, 1, 1, 0, 0} {
		err = errors.Join(err, s.addBackend(firstBackend+i, weight))
	}
	if err != nil {
		return err
	}
	if err := s.StartShared(ctx, `log: { access: "off" }`); err != nil {
		return err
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
	return rig.Until(ctx, startTime, func() error { return s.Ready(lan.HasServices) })
}

// route lets the router send the VIPs to all nodes except one, in a random order.
func (s *site) route(without int) error {
	var hops []int
	for _, i := range s.Perm(len(lan.Nodes)) {
		if i != without {
			hops = append(hops, i+1)
		}
	}
	defer s.flows.excuse(paths)()
	return errors.Join(s.Spread(vip4, hops...), s.Spread(vip6, hops...))
}
