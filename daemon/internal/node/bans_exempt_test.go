package node

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestBansSpareAllAddressesOfOtherNodes(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{t: t, dir: dir, file: filepath.Join(dir, "lbd.yaml"), diary: &diary{}, finder: &fakeDiscovery{}}
		l.finder.diary = l.diary
		l.command("file", nil, `
node: { name: edge-1, address: 10.0.0.11, data_dir: DIR/data, run_dir: DIR/run }
listeners: { web: { bind: "192.0.2.10:80" } }
routes: [{ respond: { status: 200 } }]`)
		if failure := l.start("start-cluster"); failure != "" {
			t.Fatal(failure)
		}
		defer l.halt()
		if got := string(l.cluster.Body("edge-1", addressesTopic.Name)); got != `["10.0.0.11"]` {
			t.Errorf("the node publishes %q", got)
		}
		if _, err := l.node.bans.Add(netip.MustParsePrefix("198.51.100.0/24"), time.Now().Add(time.Hour), "", "test"); err != nil {
			t.Fatal(err)
		}
		peerHas := func(addresses string) {
			l.command("peer-record", []string{addressesTopic.Name}, addresses)
			synctest.Wait()
		}
		peerHas(`["198.51.100.7", "2001:db8::7"]`)
		if got := l.node.Snapshot().Bans()[0].Inactive; got != "198.51.100.7 is the address of a node" {
			t.Errorf("the earlier ban is inactive because of %q", got)
		}
		_, err := l.node.Ban(t.Context(), api.BanCommand{Network: "2001:db8::/64", For: "1h"}, api.ChangeOptions{})
		if !strings.Contains(fmt.Sprint(err), "address of a node") {
			t.Errorf("a new ban: got %v", err)
		}
		peerHas(`["2001:db8::7"]`)
		if got := l.node.Snapshot().Bans()[0].Inactive; got != "" {
			t.Errorf("the ban stays inactive: %s", got)
		}
	})
}

func TestANodePublishesALimitedNumberOfRoutableAddresses(t *testing.T) {
	cluster := newFakeCluster(&diary{})
	n := &Node{opts: Options{Cluster: cluster}}
	n.addresses.list = []netip.Addr{netip.MustParseAddr("169.254.0.1")}
	for i := range 256 {
		n.addresses.list = append(n.addresses.list, netip.AddrFrom4([4]byte{198, 51, 100, byte(i)}))
	}
	n.publishAddresses()
	if got := addressesTopic.Read(cluster)[0].Value; !slices.Equal(got, n.addresses.list[1:1+maxPublishedAddresses]) {
		t.Errorf("the node publishes %v", got)
	}
}
