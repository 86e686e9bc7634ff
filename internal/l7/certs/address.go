package certs

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// A client that connects to an IP address sends no server name (RFC 6066, section 3), so the local
// address of its connection selects the certificate.

// addressed pairs a Server with a connection's local address. If the listener has certificates for IP addresses,
// tlsconn.Wire.Value holds this pair instead of the plain Server.
type addressed struct {
	*Server
	local netip.Addr
}

// serverOf returns the listener of a connection.
func serverOf(w *tlsconn.Wire) *Server {
	if a, ok := w.Value.(addressed); ok {
		return a.Server
	}
	return w.Value.(*Server)
}

// noteAddresses records the IP addresses of the certificates, after all are registered.
func (n *certificateNames) noteAddresses(files []config.CertificateFiles) {
	for name := range n.exact {
		n.hasAddresses = n.hasAddresses || isAddress(name)
	}
	for _, f := range files {
		if at := slices.IndexFunc(f.ACME, isAddress); at >= 0 {
			n.publicAddress = f.ACME[at]
			return
		}
	}
}

func isAddress(name string) bool {
	if !strings.Contains(name, ":") && strings.Trim(name, "0123456789.") != "" {
		return false // return early, because ParseAddr would allocate an error
	}
	_, err := netip.ParseAddr(name)
	return err == nil
}

// findByAddress returns the certificates for a connection's local address, or nil. Behind NAT, the local address
// matches no certificate. In that case findByAddress uses the first IP address for which lbd obtains a certificate by
// ACME.
func (n *certificateNames) findByAddress(conn net.Conn) []*tls.Certificate {
	var local netip.Addr
	if w, ok := conn.(*tlsconn.Wire); ok {
		a, _ := w.Value.(addressed)
		local = a.local
	} else if conn != nil {
		udp, _ := conn.LocalAddr().(*net.UDPAddr) // QUIC
		local = udp.AddrPort().Addr()
	}
	if found := n.exact[local.Unmap().WithZone("").String()]; found != nil || n.publicAddress == "" {
		return found
	}
	return n.exact[n.publicAddress]
}

// serverNameOf returns the server name that a CA sends in a TLS-ALPN-01 challenge. For an IP address it is
// the name of its reverse lookup (RFC 8738, section 6).
func serverNameOf(name string) string {
	address, err := netip.ParseAddr(name)
	if err != nil {
		return name
	}
	var labels strings.Builder
	for _, b := range slices.Backward(address.AsSlice()) {
		if address.Is4() {
			fmt.Fprintf(&labels, "%d.", b)
		} else {
			fmt.Fprintf(&labels, "%x.%x.", b&0xf, b>>4)
		}
	}
	if address.Is4() {
		return labels.String() + "in-addr.arpa"
	}
	return labels.String() + "ip6.arpa"
}
