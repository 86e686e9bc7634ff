package config

import (
	"slices"
	"testing"
)

func TestTheFastPathDefaultsToTheInterfacesOfUnnumberedRouters(t *testing.T) {
	for peer, want := range map[string][]string{"interface: eth1": {"eth0", "eth1"}, "address: 10.0.0.1": nil} {
		text := "announce: { bgp: { as: 1, peers: [{ interface: eth0, as: 2 }, { " + peer + ", as: 2 }] } }"
		c, err := Parse([]byte(text), Options{Host: testHost})
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(c.Fastpath.Interfaces, want) {
			t.Errorf("with %s the fast path has %q, want %q", peer, c.Fastpath.Interfaces, want)
		}
	}
}
