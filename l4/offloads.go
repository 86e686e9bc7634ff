package l4

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/terms"
)

// The kernel suspends GRO on an interface with a generic XDP program, but not on the network cards below that
// interface. The cards then merge segments into packets that are too large for a tunnel, and uploads stall. The same
// happens with a virtual card whose hypervisor does not let the driver turn hardware GRO off.

// mergingOffloads are the features by which a card or its driver merges segments.
var mergingOffloads = []string{"rx-gro", "rx-gro-hw", "rx-lro"}

// newOffloads returns the settings for the cards' offload features. A key names a card and a feature, such as "eth0
// rx-gro", and the value is "on" or "off".
func newOffloads(runDir string) *settings {
	get := func(key string) (string, error) {
		iface, feature, _ := strings.Cut(key, " ")
		on, err := netdev.Feature(iface, feature)
		if on {
			return "on", err
		}
		return "off", err
	}
	set := func(key, value string) error {
		iface, feature, _ := strings.Cut(key, " ")
		err := netdev.SetFeature(iface, feature, value == "on")
		if now, _ := get(key); err == nil && now != value {
			err = errors.New("the driver keeps the setting")
			if feature == "rx-gro-hw" && value == "off" {
				err = fmt.Errorf("%w; %s", err, netdev.FixedGROFix)
			}
		}
		if err != nil {
			return fmt.Errorf("ethtool -K %s %s: %w", key, value, err)
		}
		return nil
	}
	return &settings{file: fileIn(runDir, "offloads.json"), get: get, set: set}
}

// reconcileOffloads turns GRO off on the network cards underneath interfaces that run generic XDP, if this node
// forwards packets in XDP.
func (d *Datapath) reconcileOffloads() error {
	if d.migration != nil {
		return nil // the programs are not placed yet
	}
	want := map[string][]string{}
	var hidden error
	for _, card := range d.cardsBelowGenericXDP() {
		if netdev.HasParent(card) {
			hidden = d.suspectGRO(card)
			continue
		}
		for _, feature := range mergingOffloads {
			if feature != "rx-gro" || d.placed.modes[card.Attrs().Index] == "" {
				want[card.Attrs().Name+" "+feature] = []string{"off"}
			}
		}
	}
	changes, err := d.upkeep.offloads.apply(want)
	for _, c := range changes {
		iface, feature, _ := strings.Cut(c.key, " ")
		d.changed(c, iface, "turned "+feature+" off, because GRO below generic XDP makes packets too big to forward")
	}
	if err != nil {
		return fmt.Errorf("turn GRO off below generic XDP, where it stalls uploads: %w", err)
	}
	return hidden
}

// cardsBelowGenericXDP returns the network cards behind the interfaces that run generic XDP. If the real card is in
// another namespace, its VLAN or macvlan in this namespace is returned instead.
func (d *Datapath) cardsBelowGenericXDP() (cards []netlink.Link) {
	forwards := d.options.Clustered
	for _, s := range d.steering.Services {
		forwards = forwards || !s.IsNAT()
	}
	for index, mode := range d.placed.modes {
		l := d.host.At(index)
		if !forwards || mode != terms.FastpathGeneric || l == nil {
			continue
		}
		for _, card := range d.host.Cards(l) {
			if card.Type() != "tuntap" {
				cards = append(cards, card)
			}
		}
	}
	return cards
}

// mergedPackets records when the programs last rejected a packet as too big.
type mergedPackets struct {
	count uint64
	at    time.Time
}

const suspectGROFor = 5 * time.Minute // how long to keep warning after the last oversized packet

// suspectGRO returns an error if oversized packets have recently arrived on an interface whose network card this node
// cannot configure.
func (d *Datapath) suspectGRO(l netlink.Link) error {
	sums, err := d.kernel.counters()
	if err != nil {
		return err
	}
	var count uint64
	for i, n := range sums {
		if reason := lb.Reason(bpf.Reasons[i].Name); reason == terms.XDPTooBig || reason == terms.XDPICMPTooBig {
			count += n
		}
	}
	if count > d.upkeep.merged.count {
		d.upkeep.merged = mergedPackets{count, time.Now()}
	}
	if count == 0 || time.Since(d.upkeep.merged.at) > suspectGROFor {
		return nil
	}
	return fmt.Errorf("packets that arrive at %s are too big to forward, probably because of GRO on its parent, which is in another "+
		"network namespace; run there: ethtool -K PARENT gro off", l.Attrs().Name)
}
