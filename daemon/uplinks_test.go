//go:build linux

package daemon

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestTheRoutersWhoseCardsGetXDP(t *testing.T) {
	const (
		vip     = "listeners: { web: { bind: \"192.0.2.10:80\" } }\n"
		bgp     = "announce: { bgp: { as: 65011, peers: [{ address: 10.0.0.1, as: 65000 }, { interface: eth1, as: 65000 }] } }\n"
		cluster = "cluster: { bind: \"10.1.0.11:7946\", key_file: /etc/lbd/key }\n"
		none    = "{[] [] false}"
	)
	for text, want := range map[string]string{
		vip + bgp: "{[10.0.0.1] [eth1] false}",
		vip + bgp + "fastpath: { interfaces: [] }":     none,
		vip + bgp + "fastpath: { interfaces: [eth2] }": none,
		vip + cluster: "{[] [] true}",
		vip:           none,
		vip + cluster + "announce: { l2: { interfaces: [eth0] } }": none,
		cluster + "listeners: { web: { bind: \":80\" } }":          none,
	} {
		c, err := config.Parse([]byte(text), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(routersOf(c)); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
