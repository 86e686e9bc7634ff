package lan

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

// Hosts is the way in which nodes are connected. It is a flag.Value; the zero value is Plain.
type Hosts string

// The kinds of hosts. With each, the configuration names only the interface that has the public address.
const (
	Plain       Hosts = "plain"        // one card
	Bridged     Hosts = "bridge"       // a bridge with one card
	TwoNetworks Hosts = "two-networks" // gossip and tunnels use a second card, in a private network
	Bonded      Hosts = "bond"         // a VLAN on an LACP bond of two cards
)

// HostsUsage describes the flag.
const HostsUsage = "how the nodes are connected: plain, bridge, two-networks, or bond (LACP with a VLAN; see vagrant/guest)"

func (h Hosts) String() string {
	if h == "" {
		return string(Plain)
	}
	return string(h)
}

// Set implements flag.Value.
func (h *Hosts) Set(text string) error {
	if !slices.Contains([]Hosts{Plain, Bridged, TwoNetworks, Bonded}, Hosts(text)) {
		return errors.New("use plain, bridge, two-networks or bond")
	}
	*h = Hosts(text)
	return nil
}

// Connect joins a node to a switch or router. The interfaces of the two ends are the uppermost ones, and
// the name of the far one has at most 12 bytes. The second card of TwoNetworks needs ConnectPrivate.
func (h Hosts) Connect(n *l4test.Network, far, node l4test.End, mtu int) error {
	switch h {
	case Bridged:
		return errors.Join(
			n.Connect(far, l4test.End{In: node.In, Name: "port0"}, mtu),
			Command(node.In, "ip", "link add %s mtu %d type bridge", node.Name, mtu),
			Command(node.In, "ip", "link set port0 master %s", node.Name),
			bringUp(node))
	case Bonded:
		for i := range 2 {
			a, b := l4test.End{In: far.In, Name: fmt.Sprint(far.Name, "-", i)}, l4test.End{In: node.In, Name: fmt.Sprint("port", i)}
			if err := n.Connect(a, b, mtu); err != nil {
				return err
			}
		}
		return errors.Join(bond(far, far.Name+"-b", far.Name+"-", mtu), bond(node, "bond0", "port", mtu))
	}
	return n.Connect(far, node, mtu)
}

// bond makes e a VLAN on a bond of the two cards whose names begin with ports.
func bond(e l4test.End, name, ports string, mtu int) error {
	const options = "mode 802.3ad miimon 100 lacp_rate fast xmit_hash_policy layer3+4"
	if err := Command(e.In, "ip", "link add %s mtu %d type bond %s", name, mtu, options); err != nil {
		return fmt.Errorf("%w (on a kernel without bonds, use vagrant/guest)", err)
	}
	var errs []error
	for i := range 2 {
		errs = append(errs, Command(e.In, "ip", "link set %s%d down", ports, i),
			Command(e.In, "ip", "link set %s%d master %s", ports, i, name))
	}
	return errors.Join(append(errs,
		Command(e.In, "ip", "link set %s up", name),
		Command(e.In, "ip", "link add %s link %s type vlan id 100", e.Name, name),
		bringUp(e))...)
}

func bringUp(e l4test.End) (err error) {
	for _, a := range e.Address {
		err = errors.Join(err, Command(e.In, "ip", "address add %s dev %s", a, e.Name))
	}
	return errors.Join(err, Command(e.In, "ip", "link set %s up", e.Name))
}

// PrivateBridge is the switch of the private network.
const PrivateBridge = "private"

// PrivatePort returns the name of a node's port at PrivateBridge, from that of its public port.
func PrivatePort(public string) string { return public + "-p" }

// ConnectPrivate adds the card eth1 to a node, and joins it to PrivateBridge, beside the
// public port. It creates the bridge for the first node.
func ConnectPrivate(n *l4test.Network, public l4test.End, node *l4test.Namespace, address netip.Addr, mtu int) error {
	return plug(n, PrivateBridge, l4test.End{In: public.In, Name: PrivatePort(public.Name)}, end(node, "eth1", address.String()), mtu)
}

func plug(n *l4test.Network, bridge string, port, card l4test.End, mtu int) error {
	if Command(port.In, "ip", "link show %s", bridge) != nil {
		if err := Command(port.In, "ip", "link add %s up type bridge", bridge); err != nil {
			return err
		}
	}
	return errors.Join(n.Connect(port, card, mtu), Command(port.In, "ip", "link set %s master %s", port.Name, bridge))
}

// SetLinks sets the far ends of all links of a node "up" or "down".
func (h Hosts) SetLinks(in *l4test.Namespace, port, state string) error {
	err := Command(in, "ip", "link set %s %s", port, state)
	if h == TwoNetworks {
		err = errors.Join(err, Command(in, "ip", "link set %s %s", PrivatePort(port), state))
	}
	return err
}
