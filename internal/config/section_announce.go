package config

import "slices"

// AnnounceSettings selects how the network learns which node receives the packets to VIPs.
type AnnounceSettings struct {
	// Answer ARP and neighbour discovery for VIPs, for networks whose router cannot spread traffic over the nodes. For
	// each VIP, one node answers and so receives the packets. That node spreads the connections over all nodes.
	// Default: off.
	L2 *L2Settings `yaml:"l2"`
	// Announce a route for each VIP to routers by BGP while this node is ready. Default: off.
	BGP *BGPSettings `yaml:"bgp"`
}

// L2Settings selects the networks in which nodes answer for VIPs.
type L2Settings struct {
	// Network interfaces that are attached to the VIPs' networks.
	Interfaces []string `yaml:"interfaces" need:"true" range:"1..64"`
}

// fill sets the default of fastpath.interfaces. Packets to VIPs arrive at the interfaces that answer ARP for the VIPs,
// and at the interfaces that lead to unnumbered routers.
func (a AnnounceSettings) fill(f *FastpathSettings) {
	f.findsInterfaces = f.Interfaces == nil
	if len(f.Interfaces) > 0 {
		return
	}
	if a.L2 != nil {
		f.Interfaces = a.L2.Interfaces
	}
	if a.BGP == nil {
		return
	}
	for _, name := range a.BGP.links() {
		if !slices.Contains(f.Interfaces, name) {
			f.Interfaces = append(slices.Clip(f.Interfaces), name)
		}
	}
}

// FindsInterfaces reports whether fastpath.interfaces is omitted, so that lbd looks for the interfaces towards the routers.
func (f FastpathSettings) FindsInterfaces() bool { return f.findsInterfaces }

func (v *validator) announce(a AnnounceSettings) {
	if a.L2 != nil {
		for i := range a.L2.Interfaces {
			v.interfaceName(&a.L2.Interfaces[i])
		}
	}
	if a.BGP != nil {
		v.bgp(a.BGP)
	}
}
