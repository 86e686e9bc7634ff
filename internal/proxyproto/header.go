package proxyproto

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// Header parses the header of the PROXY protocol, version 1 or 2 (HAProxy's
// proxy-protocol.txt, section 2). It does no I/O, and accepts the header in pieces of any
// size. The zero value is ready to use.
type Header struct {
	// The addresses of the proxied connection. They are zero if the header carries no IP addresses (LOCAL, UNKNOWN,
	// UNIX), and the caller should then use the socket's own addresses.
	Source, Destination netip.AddrPort

	head      [maxProxyV1]byte
	length    int
	needed    int // version 2: header length up to the end of the addresses, or 0 until known
	skipBytes int // version 2: bytes to skip after the addresses
}

const (
	maxProxyV1    = 107 // bytes, CRLF included
	ProxyV2Prefix = 16  // bytes before the addresses
)

// ProxySignature begins a version 2 header.
const ProxySignature = "\r\n\r\n\x00\r\nQUIT\n"

// Values for the two bytes after a version 2 signature. The first byte holds the version and the command. The second
// holds the address family and the protocol.
const (
	proxyLocal   = 0x20
	proxyCommand = 0x21

	proxyTCP4 = 0x11
	proxyTCP6 = 0x21
)

var (
	errNoProxyHeader  = errors.New("the connection does not begin with a PROXY header")
	errBadProxyHeader = errors.New("the PROXY header is not valid")
)

// Read parses p. When the header is complete, the result "rest" holds the bytes that follow it.
func (h *Header) Read(p []byte) (rest []byte, whole bool, err error) {
	for h.skipBytes == 0 {
		if len(p) == 0 {
			return nil, false, nil
		}
		h.head[h.length] = p[0]
		h.length++
		p = p[1:]
		if whole, err := h.step(); whole || err != nil {
			return p, whole, err
		}
	}
	n := min(h.skipBytes, len(p))
	h.skipBytes -= n
	return p[n:], h.skipBytes == 0, nil
}

// step checks the header after each byte.
func (h *Header) step() (whole bool, err error) {
	b := h.head[:h.length]
	switch {
	case h.needed > 0 && h.length == h.needed:
		return h.parseV2Addresses()
	case h.needed > 0:
		return false, nil
	case strings.HasPrefix(ProxySignature, string(b[:min(len(b), len(ProxySignature))])):
		if h.length == ProxyV2Prefix {
			return h.parseV2Prefix()
		}
		return false, nil
	case !strings.HasPrefix("PROXY ", string(b[:min(len(b), len("PROXY "))])):
		return false, errNoProxyHeader
	case bytes.HasSuffix(b, []byte("\r\n")):
		return true, h.parseV1(string(b[:len(b)-2]))
	case h.length == maxProxyV1, b[len(b)-1] == '\n':
		return false, errBadProxyHeader
	}
	return false, nil
}

// parseV1 parses a version 1 header without its CRLF.
func (h *Header) parseV1(line string) error {
	f := strings.Split(line, " ")
	if f[1] == "UNKNOWN" {
		return nil // the rest of the line must be ignored
	}
	if len(f) != 6 || f[1] != "TCP4" && f[1] != "TCP6" {
		return errBadProxyHeader
	}
	source, ok1 := proxyAddress(f[2], f[4], f[1] == "TCP4")
	destination, ok2 := proxyAddress(f[3], f[5], f[1] == "TCP4")
	if !ok1 || !ok2 {
		return errBadProxyHeader
	}
	h.Source, h.Destination = source, destination
	return nil
}

func proxyAddress(host, port string, v4 bool) (netip.AddrPort, bool) {
	a, err := netip.ParseAddr(host)
	if err != nil || a.Is4() != v4 || a.Zone() != "" {
		return netip.AddrPort{}, false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || strconv.FormatUint(n, 10) != port { // no sign and no leading zeros
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(a.Unmap(), uint16(n)), true
}

// parseV2Prefix parses the fixed part of a version 2 header and computes how many bytes
// follow.
func (h *Header) parseV2Prefix() (whole bool, err error) {
	command, kind := h.head[12], h.head[13]
	length := int(binary.BigEndian.Uint16(h.head[14:]))
	addresses := 0
	switch {
	case command == proxyLocal: // the rest of the header is skipped
	case command != proxyCommand || kind>>4 > 3 || kind&15 > 2:
		return false, errBadProxyHeader
	case kind == proxyTCP4:
		addresses = 12
	case kind == proxyTCP6:
		addresses = 36
	}
	if length < addresses {
		return false, errBadProxyHeader
	}
	if addresses > 0 {
		h.needed, h.skipBytes = ProxyV2Prefix+addresses, 0
		return false, nil
	}
	h.skipBytes = length
	return length == 0, nil
}

// parseV2Addresses parses the addresses of a version 2 header. The TLVs that follow them are skipped.
func (h *Header) parseV2Addresses() (whole bool, err error) {
	b := h.head[ProxyV2Prefix:h.needed]
	size := (len(b) - 4) / 2
	source, _ := netip.AddrFromSlice(b[:size])
	destination, _ := netip.AddrFromSlice(b[size : 2*size])
	ports := b[2*size:]
	h.Source = netip.AddrPortFrom(source.Unmap(), binary.BigEndian.Uint16(ports))
	h.Destination = netip.AddrPortFrom(destination.Unmap(), binary.BigEndian.Uint16(ports[2:]))
	h.skipBytes = int(binary.BigEndian.Uint16(h.head[14:])) - len(b)
	return h.skipBytes == 0, nil
}

// AppendV1 appends a version 1 header, which cannot carry TLS details. It treats the addresses as Append does.
func AppendV1(b []byte, source, destination netip.AddrPort) []byte {
	from, to, kind := source.Addr().Unmap(), destination.Addr().Unmap(), "TCP4"
	if !from.IsValid() || !to.IsValid() {
		return append(b, "PROXY UNKNOWN\r\n"...)
	}
	if from.Is6() || to.Is6() {
		from, to, kind = netip.AddrFrom16(from.As16()), netip.AddrFrom16(to.As16()), "TCP6"
	}
	// Format IPv4-mapped addresses without dots. Addr.String writes an IPv4-mapped address as ::ffff:192.0.2.1, but the
	// specification allows no dots in an IPv6 address.
	text := func(a netip.Addr) string {
		if a.Is4In6() {
			return a.StringExpanded()
		}
		return a.String()
	}
	return fmt.Appendf(b, "PROXY %s %s %s %d %d\r\n", kind, text(from), text(to), source.Port(), destination.Port())
}

// Append appends a version 2 header for a proxied TCP connection. If only one address is IPv4, both are written as
// IPv6. If an address is missing, the command is LOCAL, which marks a connection that the proxy opened for its own
// purposes. The last argument describes the TLS session that the proxy terminates, or is nil.
func Append(b []byte, source, destination netip.AddrPort, secure *TLS) []byte {
	b = append(b, ProxySignature...)
	from, to := source.Addr().Unmap(), destination.Addr().Unmap()
	if !from.IsValid() || !to.IsValid() {
		return append(b, proxyLocal, 0, 0, 0)
	}
	kind, addresses := byte(proxyTCP4), append(from.AsSlice(), to.AsSlice()...)
	if from.Is6() || to.Is6() {
		from, to := from.As16(), to.As16()
		kind, addresses = proxyTCP6, append(from[:], to[:]...)
	}
	b = append(b, proxyCommand, kind, 0, 0)
	start := len(b)
	b = append(b, addresses...)
	b = binary.BigEndian.AppendUint16(b, source.Port())
	b = binary.BigEndian.AppendUint16(b, destination.Port())
	if secure != nil {
		b = appendProxyTLS(b, secure)
	}
	binary.BigEndian.PutUint16(b[start-2:], uint16(len(b)-start))
	return b
}

// Types of the fields that follow the addresses in version 2 (proxy-protocol.txt, section 2.2).
const (
	proxyALPN       = 0x01
	proxyAuthority  = 0x02 // the server name that the client sent
	proxySSL        = 0x20
	proxySSLVersion = 0x21 // nested in proxySSL, as is proxySSLCN
	proxySSLCN      = 0x22
)

// Flags in the first byte of the proxySSL field. proxyTLSClient means that the client connected over TLS.
// proxyTLSCertificate means that the client presented a certificate. It sets two bits, because the protocol has one for
// the connection and one for the TLS session.
const (
	proxyTLSClient      = 0x01
	proxyTLSCertificate = 0x02 | 0x04
)

// appendProxyTLS appends the fields that describe a TLS session. Some backends need them: Dovecot, for example, accepts
// passwords only from clients that use TLS.
func appendProxyTLS(b []byte, s *TLS) []byte {
	b = appendProxyField(b, proxyALPN, s.ALPN)
	b = appendProxyField(b, proxyAuthority, s.ServerName)
	// The protocol encodes "verified" like an exit code: 0 means that the client presented a valid certificate.
	client, verified := byte(proxyTLSClient), uint32(1)
	if s.HasCertificate {
		client, verified = proxyTLSClient|proxyTLSCertificate, 0
	}
	version := "TLSv1.2"
	if s.Version == tls.VersionTLS13 {
		version = "TLSv1.3"
	}
	b = append(b, proxySSL, 0, 0, client)
	start := len(b) - 1
	b = binary.BigEndian.AppendUint32(b, verified)
	b = appendProxyField(b, proxySSLVersion, version)
	b = appendProxyField(b, proxySSLCN, s.CommonName)
	binary.BigEndian.PutUint16(b[start-2:], uint16(len(b)-start))
	return b
}

// appendProxyField appends a field unless it is empty or longer than any host name.
func appendProxyField(b []byte, kind byte, value string) []byte {
	if value == "" || len(value) > 255 {
		return b
	}
	b = binary.BigEndian.AppendUint16(append(b, kind), uint16(len(value)))
	return append(b, value...)
}

// TLS describes a client's TLS session for a version 2 header.
type TLS struct {
	ALPN           string
	ServerName     string
	Version        uint16
	CommonName     string // common name in the verified client certificate
	HasCertificate bool   // the client presented a certificate
}
