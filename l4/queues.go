package l4

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/netdev"
)

// All tunnel packets between two hosts have the same addresses; only their UDP source port depends on the flow. By
// default, cards such as igb and ixgbe ignore UDP ports when they select a receive queue, so one CPU would get the
// whole tunnel.

// Values of rx-flow-hash, as in ethtool(8).
const hashOfAddresses, hashOfPorts = "sd", "sdfn"

// newHashes returns the settings that control the cards' receive hashes (rx-flow-hash). Keys look like "eth0 udp4".
func newHashes(runDir string) *settings {
	get := func(key string) (string, error) {
		iface, flow, _ := strings.Cut(key, " ")
		ports, err := netdev.HashesPorts(iface, flow)
		if ports {
			return hashOfPorts, err
		}
		return hashOfAddresses, err
	}
	set := func(key, value string) error {
		iface, flow, _ := strings.Cut(key, " ")
		if err := netdev.SetHashesPorts(iface, flow, value == hashOfPorts); err != nil {
			return fmt.Errorf("ethtool -N %s rx-flow-hash %s %s: %w", iface, flow, value, err)
		}
		return nil
	}
	return &settings{file: fileIn(runDir, "hashes.json"), get: get, set: set}
}

// reconcileHashes makes the cards that receive tunnel packets include UDP ports in their receive hash. It returns a
// note for each case in which a tunnel may still use only one queue.
func (d *Datapath) reconcileHashes() (notes []string) {
	want := map[string][]string{}
	for _, card := range d.tunnelCards() {
		name := card.Attrs().Name
		if netdev.ReceiveQueues(name) < 2 {
			continue
		}
		for _, flow := range []string{"udp4", "udp6"} {
			if _, err := netdev.HashesPorts(name, flow); err == nil { // skip drivers that do not report their hash
				want[name+" "+flow] = []string{hashOfPorts}
			}
		}
		if d.options.Backend {
			notes = append(notes, name+" has several receive queues, but forward: ipip may use only one per node; prefer gue")
		}
	}
	changes, err := d.upkeep.hashes.apply(want)
	for _, c := range changes {
		iface, flow, _ := strings.Cut(c.key, " ")
		d.changed(c, iface, "added the ports to the receive hash of "+flow+", so that tunnel packets use all queues")
	}
	if err != nil {
		notes = append(notes, "the tunnel from each node uses one receive queue, and so one CPU: "+err.Error())
	}
	return notes
}

// tunnelCards returns the network cards that receive tunnel packets, either from peers or as a backend.
func (d *Datapath) tunnelCards() (cards []netlink.Link) {
	var links []netlink.Link
	if d.kernel != nil {
		if _, overhead, ingress := d.agentRole(); overhead > 0 {
			links = ingress
		}
	}
	for _, l := range d.host.Links {
		if d.tunnels[l.Attrs().Index] {
			links = append(links, l)
		}
	}
	for _, l := range links {
		for _, card := range d.host.Cards(l) {
			if !slices.Contains(cards, card) {
				cards = append(cards, card)
			}
		}
	}
	return cards
}
