package cluster

import (
	"net"
	"net/netip"

	"github.com/hashicorp/memberlist"
)

// cut returns a transport that reaches only nodes on the same side.
func (n *network) cut(t memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
	port := t.(*transport).udp.LocalAddr().(*net.UDPAddr).Port
	from := netip.AddrPortFrom(loopback.Addr(), uint16(port))
	return &cutTransport{t, func(to netip.AddrPort) bool { return n.reachable(from, to) }}
}
