package l4

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/terms"
)

// test/cards runs the real drivers.

func TestTheHashIsSetOnTheCardsBelowTheTunnel(t *testing.T) {
	t.Parallel()
	h := stacked(&netlink.Device{LinkAttrs: attrs(5, "eth2", 0, 0)})
	d := &Datapath{host: h, tunnels: map[int]bool{3: true, 4: true}}
	if cards := d.tunnelCards(); !slices.Equal(cards, []netlink.Link{h.Named("eth0"), h.Named("eth1")}) {
		t.Errorf("the cards are %v", cards)
	}
}

func TestFixedHardwareGROUnderGenericXDPIsAProblem(t *testing.T) {
	t.Parallel()
	d := &Datapath{host: stacked(&netlink.Device{LinkAttrs: attrs(5, "eth2", 0, 0)}), options: Options{Clustered: true}}
	d.placed.modes = map[int]terms.FastpathMode{5: terms.FastpathGeneric}
	features := map[string]string{"eth2 rx-gro": "on", "eth2 rx-gro-hw": "on", "eth2 rx-lro": "off"}
	d.upkeep.offloads = &settings{
		get: func(key string) (string, error) { return features[key], nil },
		set: func(key, _ string) error { return errors.New(key + " is fixed") },
	}
	if err := d.reconcileOffloads(); err == nil || !strings.HasSuffix(err.Error(), ": eth2 rx-gro-hw is fixed") {
		t.Errorf("%v; wanted off: %q", err, slices.Sorted(maps.Keys(d.upkeep.offloads.wanted)))
	}
}
