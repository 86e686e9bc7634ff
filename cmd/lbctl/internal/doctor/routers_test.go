//go:build linux

package doctor

import (
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

func TestDoctorShowsWhyARouterHasNoRoutes(t *testing.T) {
	router := netip.MustParseAddr("10.0.0.1")
	p := &checkedHost{config: &config.Config{}, daemon: &admin.Status{}}
	if found := p.routers(); found != nil {
		t.Errorf("without announce.bgp: %v", found)
	}
	missing := filepath.Join(t.TempDir(), "tor.key")
	p.config.Announce.BGP = &config.BGPSettings{
		AS: 65011, Peers: []config.BGPPeer{{Address: router, AS: 65000, BFD: true, PasswordFile: missing}},
	}
	for _, c := range []struct {
		session        api.BGPPeer
		result, detail string
	}{
		{api.BGPPeer{Address: router, State: "connecting", Error: "the router refuses connections to port 179", Do: "start BGP"},
			"fail", "refuses connections"},
		{api.BGPPeer{Address: router, State: "established", BFD: "down", VIPs: make([]netip.Addr, 1)}, "warn", "BFD is down"},
		{api.BGPPeer{Address: router, State: "established", BFD: "up", VIPs: make([]netip.Addr, 2)}, "ok", "2 routes"},
	} {
		p.daemon.Routers = []api.BGPPeer{c.session}
		found := p.routers()
		if last := found[len(found)-1]; last.Result != c.result || !strings.Contains(last.Found, c.detail) {
			t.Errorf("%+v: %+v, want %s with %q", c.session, last, c.result, c.detail)
		}
		if found[0].Result != "fail" || !strings.Contains(found[0].Found, missing) {
			t.Errorf("without the password file: %+v", found[0])
		}
	}
}

func TestDoctorFindsAnotherBFDDaemon(t *testing.T) {
	other, err := net.ListenPacket("udp", ":4784")
	if err != nil {
		t.Skipf("needs UDP port 4784: %v", err)
	}
	defer other.Close()
	found := bfdPorts([]config.BGPPeer{{BFD: true, Multihop: true}})
	if len(found) != 1 || found[0].Result != "fail" || !strings.Contains(found[0].Fix, "4784") {
		t.Errorf("%+v", found)
	}
}

func TestDoctorFindsARoutedClusterWithoutInterfaces(t *testing.T) {
	p := &checkedHost{config: &config.Config{}}
	p.config.Cluster, p.config.Announce.BGP = &config.ClusterSettings{}, &config.BGPSettings{}
	if found := p.routers(); len(found) == 0 || found[0].Check != "fastpath.interfaces" {
		t.Errorf("%+v", found)
	}
}
